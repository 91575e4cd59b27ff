//! Items that only the shop's services use. They can change in any release.

use std::path::Path;

use brew_outbox::consumer::Batch;
use events::Event;
use sea_orm::{DbBackend, Statement};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

pub use crate::{
    compat::apply_new,
    errors::{apply_error, database_status, failure},
    sweep::Sweep,
};

/// What a service has done with a batch of events.
pub struct Work {
    /// The number of new rows that another task must process.
    pub stored_rows: usize,
    /// The event types whose usual work has succeeded. A success that skips this work, such as the rejection of a
    /// sold-out order, must not turn the type's failing events into dead letters.
    pub working_types: Vec<&'static str>,
}

impl Work {
    /// Returns the result of [`Apply::apply`](crate::Apply::apply).
    pub fn report(self, batch: &Batch<'_, Event>) -> usize {
        batch.set_working_types(self.working_types);
        self.stored_rows
    }
}

/// Builds a statement that no entity query expresses as briefly, such as one that writes a whole batch.
pub fn statement(sql: &str, values: impl IntoIterator<Item = sea_orm::Value>) -> Statement {
    Statement::from_sql_and_values(DbBackend::Postgres, sql, values)
}

/// All settings of a service. A new one goes here, because a new field in `base` would break users' struct literals.
pub struct Config<T> {
    pub base: T,
    pub security: auth::Options,
    /// `consumer.isolate_failures`.
    pub isolate_failures: bool,
}

#[derive(Deserialize, Serialize)]
struct Added {
    consumer: AddedToConsumer,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
pub struct AddedToConsumer {
    pub isolate_failures: bool,
}

impl<T: DeserializeOwned> Config<T> {
    pub fn load(defaults: &str, file: Option<&Path>) -> Result<Self, settings::Error> {
        let (mut all, security): (Value, _) = auth::load(defaults, file)?;
        let Added { consumer: AddedToConsumer { isolate_failures } } = settings::internal::take(&mut all)?;
        Ok(Self { base: serde_path_to_error::deserialize(all)?, security, isolate_failures })
    }
}

/// The entry points of earlier releases cannot pass `isolate_failures`, and keep retrying.
impl<T> From<T> for Config<T> {
    fn from(base: T) -> Self {
        Self { base, security: auth::Options::default(), isolate_failures: false }
    }
}
