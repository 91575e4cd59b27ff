//! Finds the bridges of an outbox and their faults, and the tables that could be bridged.

use serde::{Deserialize, Serialize};
use tokio_postgres::{Client, error::SqlState};

use super::{Error, Mapping};

/// The content of the comment on a bridge's trigger function.
#[derive(Serialize, Deserialize)]
pub(super) struct Definition {
    pub(super) table: String,
    pub(super) alias: String,
    pub(super) mapping: Mapping,
}

/// The state of one bridge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Status {
    /// The source table's quoted name, with its schema.
    pub table: String,
    /// The reason why the table's new rows do not become events, if there is one.
    pub problem: Option<String>,
    /// False if this login may not use the table's schema, so that only the trigger could be checked.
    pub mapping_checked: bool,
    #[serde(skip)]
    pub(super) function: String,
}

/// Lists the bridges of the outbox, and checks each one's trigger and mapping. Needs no privilege on their tables.
///
/// # Errors
/// Returns an error if a query fails.
pub async fn bridges(client: &mut Client) -> Result<Vec<Status>, Error> {
    let mut all = Vec::new();
    for row in client.query_typed(include_str!("../../sql/bridge/list.sql"), &[]).await? {
        let (function, table): (String, Option<String>) = (row.try_get("function")?, row.try_get("table")?);
        let comment: Option<&str> = row.try_get("comment")?;
        let stored: Option<Definition> = comment.and_then(|json| serde_json::from_str(json).ok());
        let mut mapping_checked = true;
        let problem = match (&table, &stored) {
            (None, _) => Some("its trigger is missing, so new rows are not published".to_owned()),
            _ if row.try_get("is_disabled")? => {
                Some("its trigger is disabled, so new rows are not published".to_owned())
            }
            (_, None) => Some(format!("the comment on {function}, which stores the mapping, is missing")),
            (Some(table), Some(stored)) if *table != stored.table => {
                Some(format!("the table was renamed from {}, so new rows are parked", stored.table))
            }
            (Some(table), Some(stored)) => match stored.mapping.check(client, table, &stored.alias).await {
                Ok(_) => None,
                Err(Error::Unsuitable(why)) => Some(format!("its mapping no longer fits the table: {why}")),
                Err(Error::Database(error)) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                    mapping_checked = false;
                    None
                }
                Err(error) => return Err(error),
            },
        };
        let table = table.or(stored.map(|stored| stored.table)).unwrap_or_else(|| function.clone());
        all.push(Status { table, problem, mapping_checked, function });
    }
    Ok(all)
}

/// Guesses the arguments of `outbox-publisher bridge` for each table that looks like an application's outbox.
///
/// # Errors
/// Returns an error if a query fails.
pub async fn suggestions(client: &Client) -> Result<Vec<Vec<String>>, crate::Error> {
    let rows = client.query_typed(include_str!("../../sql/bridge/suggest.sql"), &[]).await?;
    Ok(rows.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?)
}
