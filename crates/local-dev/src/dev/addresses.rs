//! The addresses of the servers that `brewctl dev` uses.

use telemetry::output::note;

/// The name of the local database, of a new outbox, and of the default consumer.
pub(super) const APPLICATION: &str = "app";

pub(super) struct Addresses {
    pub(super) database: Address,
    pub(super) brokers: Address,
}

pub(super) struct Address {
    pub(super) value: String,
    pub(super) is_own: bool,
}

impl Address {
    pub(super) fn if_own(&self) -> Option<&str> {
        self.is_own.then_some(&self.value)
    }

    pub(super) fn own(server: &str, value: String, description: &str) -> Self {
        let without_login = value.rsplit('@').next().unwrap_or_default();
        note(format_args!("{server:<9} {without_login:<20} {description}"));
        Self { value, is_own: true }
    }

    pub(super) fn given(server: &str, variable: &str, value: &str) -> Self {
        note(format_args!("{server:<9} given by {variable}"));
        Self { value: value.to_owned(), is_own: false }
    }
}
