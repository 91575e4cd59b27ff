//! The value by which a publisher notices that its cached layouts may be outdated.

use database::with_incarnation;
use tokio_postgres::{Client, Row};

use crate::Error;

/// Changes when a cut is stored, a topic is bound afresh or the outbox moves, and after a restart, a failover or a
/// restore of the database. An outbox has no stamp while `repartition` holds its pause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamp(String);

impl Stamp {
    /// Reads the column `stamp`.
    pub(crate) fn from_row(row: &Row) -> Result<Option<Self>, Error> {
        Ok(row.try_get::<_, Option<String>>("stamp")?.map(Self))
    }
}

/// Queries the outbox's stamp.
pub async fn stamp(client: &Client) -> Result<Option<Stamp>, Error> {
    Stamp::from_row(&client.query_typed_one(&stamp_query(), &[]).await?)
}

pub(crate) fn stamp_query() -> String {
    with_stamp("select :stamp as stamp from outbox_control")
}

/// Replaces `:stamp` in a query on `outbox_control`.
pub(crate) fn with_stamp(sql: &str) -> String {
    sql.replace(":stamp", &with_incarnation(include_str!("../../sql/kafka/stamp.sql")))
}
