//! Maps rows outside the stream, to show and to check what Brew would send.

use std::borrow::Cow;

use outbox::{
    Error,
    connector::{EventPosition, SourceRow, Table},
};
use postgres_protocol::escape::escape_identifier;
use relay::connector::{Event, Router};
use time::OffsetDateTime;
use tokio_postgres::{Client, SimpleQueryMessage};

use super::{Source, router_options::Fields};

const SAMPLE_ROWS: usize = 5;

/// Maps a few stored rows.
pub(super) async fn any_rows(
    source: &Source,
    client: &mut Client,
    table: &Table,
) -> Result<Vec<Event>, Error> {
    stored_rows(source, client, table, "true").await
}

/// Maps a few stored rows that have one of these event ids.
pub(super) async fn rows_with_ids(
    source: &Source,
    client: &mut Client,
    table: &Table,
    ids: &[String],
) -> Result<Vec<Event>, Error> {
    // The ids come from Kafka, and the simple query protocol has no parameters.
    let is_plain = |id: &str| id.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:".contains(c));
    let literals: Vec<_> = ids.iter().filter(|id| is_plain(id)).map(|id| format!("'{id}'")).collect();
    if literals.is_empty() {
        return Ok(Vec::new());
    }

    let id = Fields::read(&source.connector).id;
    let condition = format!("{} in ({})", escape_identifier(&id.column), literals.join(", "));
    stored_rows(source, client, table, &condition).await
}

/// Maps an invented row, which shows the form of an empty table's records.
pub(super) fn invented_row(source: &Source, table: &Table) -> Event {
    let payload = Fields::read(&source.connector).payload;
    let values = table.columns.iter().map(|column| match column.type_name.as_str() {
        "timestamp" | "timestamptz" => None,
        "bytea" => Some(r"\x7b7d"),
        _ if column.name == payload.column => Some("{}"),
        _ => Some("1"),
    });
    route(source, table, values)
}

/// Returns no row if Postgres rejects the query. Streaming needs neither the `SELECT` privilege nor an index on the id,
/// and another producer's id may not fit the column's type.
async fn stored_rows(
    source: &Source,
    client: &mut Client,
    table: &Table,
    condition: &str,
) -> Result<Vec<Event>, Error> {
    let columns: Vec<_> = table.columns.iter().map(|column| escape_identifier(&column.name)).collect();
    let sql = format!(
        "set local bytea_output = hex; set local statement_timeout = '2s';
         select {} from {}.{} where {condition} limit {SAMPLE_ROWS}",
        columns.join(", "),
        escape_identifier(&table.schema),
        escape_identifier(&table.name)
    );
    let messages = match database::session::begin(client).await?.simple_query(&sql).await {
        Err(error) if error.code().is_some() => Vec::new(),
        messages => messages?,
    };

    let event = |message: &SimpleQueryMessage| {
        let SimpleQueryMessage::Row(row) = message else { return None };
        Some(route(source, table, (0..row.len()).map(|index| row.get(index))))
    };
    Ok(messages.iter().filter_map(event).collect())
}

fn route<'v>(source: &Source, table: &Table, values: impl Iterator<Item = Option<&'v str>>) -> Event {
    source.router.route(&SourceRow {
        table: Cow::Borrowed(table),
        values: values.map(|value| value.map(Cow::Borrowed)).collect(),
        position: EventPosition::default(),
        committed_at: OffsetDateTime::now_utc(),
    })
}
