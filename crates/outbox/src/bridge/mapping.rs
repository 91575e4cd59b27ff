//! Defines and validates the SQL expressions that convert a source row to an event.

use tokio_postgres::{Client, types::Type};

/// Why `--pending` must not read the current time.
pub(super) const READS_CLOCK: &str = "depends on the current time, but the trigger evaluates it only once, at commit; \
    a row that is not due by then is never published";

/// SQL expressions over the columns of a source table. Functions and types outside `pg_catalog` must be
/// schema-qualified.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Mapping {
    /// The record's key, which is the aggregate id.
    pub key: String,
    /// The record's topic.
    pub topic: String,
    /// The record's value. `jsonb` is stored as JSON, any other type as bytes, and null as a tombstone.
    pub payload: String,
    /// The value of the `id` header. A UUID also becomes the event id.
    pub id: Option<String>,
    /// The event's type.
    pub event_type: Option<String>,
    /// A JSON object of further headers.
    pub headers: Option<String>,
    /// The condition that selects the rows to publish. The default is all rows.
    pub pending: Option<String>,
    /// The `ORDER BY` list with which the pending rows are copied.
    pub order_by: Option<String>,
    /// What to do with a source row after its event is appended: either an SQL assignment that makes `pending` false,
    /// or the word `delete`. If this is `None`, existing rows are not copied.
    pub done: Option<String>,
}

impl Mapping {
    pub(super) fn pending(&self) -> &str {
        self.pending.as_deref().unwrap_or("true")
    }

    pub(super) fn order_by(&self) -> &str {
        self.order_by.as_deref().unwrap_or("null::integer")
    }

    /// The expressions that the trigger evaluates, as one text.
    pub(super) fn expressions(&self) -> String {
        let optional =
            [&self.id, &self.event_type, &self.headers, &self.pending, &self.done].into_iter().flatten();
        let all = [&self.key, &self.topic, &self.payload].into_iter().chain(optional);
        all.cloned().collect::<Vec<_>>().join(" ")
    }

    /// Returns the statement that applies `done` to the rows that match `condition`. The statement returns whether each
    /// row is still pending.
    pub(super) fn done_sql(&self, table: &str, alias: &str, condition: &str) -> Option<String> {
        Some(match self.done.as_deref()? {
            done if done.trim().eq_ignore_ascii_case("delete") => {
                format!("delete from {table} as {alias} where {condition} returning false")
            }
            done => format!(
                "update {table} as {alias} set {done} where {condition} returning ({})",
                self.pending()
            ),
        })
    }

    /// Whether `pending` reads the current time.
    pub(super) async fn reads_clock(&self, client: &Client) -> Result<bool, tokio_postgres::Error> {
        let Some(pending) = &self.pending else { return Ok(false) };
        let sql = include_str!("../../sql/bridge/reads_clock.sql");
        client.query_typed_one(sql, &[(pending, Type::TEXT)]).await?.try_get(0)
    }
}
