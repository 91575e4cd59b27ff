//! Finds and restores the parts of an outbox or an inbox that another tool has removed or changed.
//!
//! The **fixed rows** are the rows that the migrations insert, such as the 64 rows of `outbox_shard`. These rows and
//! the migration history are lost if someone restores a schema-only dump, or truncates all tables between tests. A
//! schema management tool may also drop Brew's tables, because they are not in the application's schema definition.

use database::Migration;
use tokio_postgres::{Client, error::SqlState};

use super::{
    expected::{INBOX, OUTBOX, SEQUENCE_IS_BEHIND},
    migrations::{TIMER_GRANTS, TOPIC_GRANTS},
};
use crate::{Error, SHARDS, lane::LANES, migrations, quote::quoted};

pub(super) const IS_FOREIGN_TABLE: &str = include_str!("../../sql/is_foreign_table.sql");
const FIXED_ROWS: [(&str, i16); 5] = [
    ("outbox_shard", SHARDS),
    ("outbox_control", 1),
    ("outbox_bound", 1),
    ("outbox_lane", LANES),
    ("outbox_stream", 1),
];

/// Whether the search path has a table named `outbox` that Brew did not create.
pub async fn has_foreign_table(client: &Client) -> Result<bool, Error> {
    Ok(client.query_typed_one(IS_FOREIGN_TABLE, &[]).await?.try_get(0)?)
}

/// Whether the search path has an inbox and has never had an outbox, as after `migrate --inbox --no-outbox`. Returns
/// false if another tool has dropped an outbox's tables, because the outbox's functions then still exist.
pub async fn is_inbox_only(client: &Client) -> Result<bool, Error> {
    let sql = "select to_regclass('processed_outbox_ids') is not null
                      and to_regclass('outbox_shard') is null and to_regproc('outbox_set_source') is null";
    Ok(client.query_typed_one(sql, &[]).await?.try_get(0)?)
}

/// Checks that the fixed rows, such as the 64 rows of `outbox_shard`, still exist. A shard whose row is missing would
/// never be published. Skips the tables that this role may not read.
///
/// # Errors
/// Returns [`Error::Invalid`] with the name of a table that is missing or lacks rows. Also returns an error if a query
/// fails.
pub async fn check_fixed_rows(client: &Client) -> Result<(), Error> {
    for (table, count) in FIXED_ROWS {
        match client.query_typed(&format!("select from {table} having count(*) < {count}"), &[]).await {
            Ok(short) if short.is_empty() => {}
            Ok(_) => return Err(lacks_rows(table)),
            Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {}
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => {
                let rule = "exist: run `outbox-publisher migrate`, or check the database URL and its schema";
                return Err(Error::Invalid { field: table, rule });
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Returns the PL/pgSQL blocks with which `install_sql` repairs a damaged outbox and inbox. A block is left out unless
/// `wanted` has all migrations of its part.
pub(super) fn repair_sql(wanted: &[Migration]) -> String {
    let select = |names: &[String]| -> Option<Vec<&Migration>> {
        names.iter().map(|name| wanted.iter().find(|migration| migration.name == name)).collect()
    };
    let outbox: Vec<String> = migrations("any").iter().map(|migration| migration.name.to_owned()).collect();
    let blocks = [select(&outbox).map(outbox_repair_sql), select(INBOX.migrations()).map(inbox_repair_sql)];
    blocks.into_iter().flatten().collect()
}

/// Returns the PL/pgSQL blocks that fail on the drift that [`repair_sql`] cannot remove. They cover the same parts.
pub(super) fn require_repaired_sql(wanted: &[Migration]) -> String {
    let is_wanted = |name: &String| wanted.iter().any(|migration| migration.name == name);
    [&OUTBOX, &INBOX]
        .into_iter()
        .filter(|part| part.migrations().iter().all(is_wanted))
        .map(|part| include_str!("../../sql/require_repaired.sql").replace(":expected", &part.literal()))
        .collect()
}

fn outbox_repair_sql(migrations: Vec<&Migration>) -> String {
    // The last line of the first migration is the statement that stores the outbox's name.
    let set_source = migrations.first().and_then(|first| first.up.lines().last()).unwrap_or_default();
    let fixed_rows = FIXED_ROWS.map(|(table, count)| format!("('{table}', {count})"));
    include_str!("../../sql/repair.sql")
        .replace(":migrations", &names_sql(&migrations))
        .replace(":is_foreign_table", IS_FOREIGN_TABLE)
        .replace(":fixed_rows", &fixed_rows.join(", "))
        .replace(":sequence_is_behind", &quoted(SEQUENCE_IS_BEHIND))
        .replace(":timer_grants", &quoted(TIMER_GRANTS))
        .replace(":topic_grants", &quoted(TOPIC_GRANTS))
        .replace(":expected", &OUTBOX.literal())
        .replace(":schema", &quoted(include_str!("../../schema.sql")))
        .replace(":set_source", &quoted(set_source))
}

fn inbox_repair_sql(migrations: Vec<&Migration>) -> String {
    let script: String = migrations.iter().map(|migration| format!("{}\n", migration.up)).collect();
    include_str!("../../sql/repair_inbox.sql")
        .replace(":migrations", &names_sql(&migrations))
        .replace(":expected", &INBOX.literal())
        .replace(":schema", &quoted(&script))
}

fn names_sql(migrations: &[&Migration]) -> String {
    format!("array['{}']", migrations.iter().map(|migration| migration.name).collect::<Vec<_>>().join("', '"))
}

pub(crate) fn lacks_rows(table: &'static str) -> Error {
    let rule = "have all its rows, which `outbox-publisher migrate` restores, for example after a TRUNCATE";
    Error::Invalid { field: table, rule }
}
