//! The description of a failure, in one form for logs and another for storage.

use std::fmt::{self, Debug, Display, Formatter};

/// Why something failed. `Display` and `Debug` quote no user's data, so they are safe for logs, spans and probes.
/// [`Self::text`] can quote a payload, so it belongs only with the stored event.
#[derive(Clone, PartialEq, Eq)]
pub struct Reason {
    summary: String,
    text: String,
}

impl Reason {
    /// A reason that quotes no user's data.
    pub fn plain(text: impl Display) -> Self {
        let text = text.to_string();
        Self { summary: text.clone(), text }
    }

    /// A reason whose `text` can quote a user's data. Logs get `summary` instead.
    pub fn quoting(summary: impl Display, text: impl Display) -> Self {
        Self { summary: summary.to_string(), text: text.to_string() }
    }

    /// The full text, to store with the event.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl Display for Reason {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary)
    }
}

impl Debug for Reason {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Debug::fmt(&self.summary, f)
    }
}
