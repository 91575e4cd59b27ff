//! Lists an outbox's bridges and checks them for problems. Also finds the tables that could be bridged.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tokio_postgres::{Client, Row, types::Json};

use crate::Error;

/// The type category of each column, by the column's name.
type Columns = BTreeMap<String, String>;

/// The JSON that `describe.sql` stores as the SQL comment on a bridge's trigger function.
#[derive(Deserialize)]
struct Description {
    table: String,
    columns: Columns,
}

/// The state of one bridge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Status {
    /// The source table's quoted name, with its schema.
    pub table: String,
    /// The reason why the bridge must be created again, if there is one.
    pub problem: Option<String>,
    #[serde(skip)]
    pub(super) function: String,
}

/// Lists the bridges of the outbox, and checks each one's trigger and columns. Reads only the system catalogs.
///
/// # Errors
/// Returns an error if a query fails.
pub async fn bridges(client: &Client) -> Result<Vec<Status>, Error> {
    let mut all = Vec::new();
    for row in client.query_typed(include_str!("../../sql/bridge/list.sql"), &[]).await? {
        let (function, table): (String, Option<String>) = (row.try_get("function")?, row.try_get("table")?);
        let comment: Option<&str> = row.try_get("comment")?;
        let stored: Option<Description> = comment.and_then(|json| serde_json::from_str(json).ok());
        let problem = match (&table, &stored) {
            (None, _) => Some("its trigger is missing, so new rows are not published".to_owned()),
            (_, None) => Some(format!("the comment on {function} is missing, so it cannot be checked")),
            (Some(table), Some(stored)) if *table != stored.table => {
                Some(format!("the table was renamed from {}, so new rows are parked", stored.table))
            }
            (_, Some(stored)) => table_problem(&row, &stored.columns)?,
        };
        let table = table.or(stored.map(|stored| stored.table)).unwrap_or_else(|| function.clone());
        all.push(Status { table, problem, function });
    }
    Ok(all)
}

/// Returns the first problem in a row of `list.sql`. `mapped` describes the columns that the mapping uses, as they were
/// when the bridge was installed.
fn table_problem(row: &Row, mapped: &Columns) -> Result<Option<String>, Error> {
    for (condition, problem) in [
        ("is_disabled", "its trigger is disabled, so new rows are not published"),
        ("has_children", "other tables inherit from it, and their rows are not published"),
        ("has_other_owner", "the table has a new owner, but the trigger still runs as the old one"),
    ] {
        if row.try_get(condition)? {
            return Ok(Some(problem.to_owned()));
        }
    }
    let Json(current): Json<Columns> = row.try_get("columns")?;
    let changed = mapped.iter().find(|(name, category)| current.get(*name) != Some(category));
    Ok(changed
        .map(|(name, _)| format!("its mapping uses the column {name}, which is missing or has another type")))
}

/// Guesses the arguments of `outbox-publisher bridge` for each table that looks like an application's outbox.
///
/// # Errors
/// Returns an error if a query fails.
pub async fn suggestions(client: &Client) -> Result<Vec<Vec<String>>, Error> {
    let rows = client.query_typed(include_str!("../../sql/bridge/suggest.sql"), &[]).await?;
    Ok(rows.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?)
}
