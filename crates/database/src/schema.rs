//! The schema that a connection string names, and the check that a session has reached it.

use crate::{
    ConnectionString,
    connection_string::{self, AS_WRITTEN},
};

/// The query whose two columns are the arguments of [`WantedSchema::is_reached`].
pub const SCHEMA_STATE: &str = "select current_schema::text, current_setting('search_path')";

/// Completes the sentence "the connection must ...".
pub const UNREACHED_SCHEMA: &str = "reach the schema that its URL names, but a pooler has ignored the search_path. \
    Connect to Postgres directly, or set the search_path of the role";

/// The schemas that a connection string can mean. Brew's tables are in the first existing schema. If none exists, the
/// last schema is created.
#[derive(Debug, Clone)]
pub struct WantedSchema(Vec<String>);

impl WantedSchema {
    /// Returns `None` if `url` leaves the login's search path unchanged.
    #[must_use]
    pub fn of(url: &ConnectionString) -> Option<Self> {
        url.schema_names().map(Self)
    }

    /// Returns the schema in which to install. `current` is the session's `current_schema`.
    #[must_use]
    pub fn resolve<'u>(url: &'u ConnectionString, current: Option<&str>) -> Option<&'u str> {
        Self::as_written(url).filter(|written| Some(*written) == current).or(url.get("schema"))
    }

    /// Returns the schema that takes precedence over the parameter `schema` if it exists.
    #[must_use]
    pub fn as_written(url: &ConnectionString) -> Option<&str> {
        url.get(AS_WRITTEN)
    }

    /// Whether a session with this `current_schema` and `search_path` uses the schema, which need not exist yet. A
    /// pattern needs no schema of its own.
    #[must_use]
    pub fn is_reached(&self, current: Option<&str>, search_path: &str) -> bool {
        search_path.starts_with(&connection_string::search_path(&self.0))
            || self
                .0
                .iter()
                .any(|name| Some(name.as_str()) == current || name == search_path || name.contains('*'))
    }
}
