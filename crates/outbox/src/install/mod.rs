//! Installs Brew's tables in a database that belongs to another application.
//!
//! All migrations run as one SQL script, which skips any migration that is already applied. The same script works
//! behind a pooler, and in Flyway or any other migration tool. It records the applied migrations in its own table,
//! `outbox_migrations`. It avoids SeaORM's table `seaql_migrations`, because an application's SeaORM migrator fails on
//! unknown entries there. However, if the outbox's earlier migrations are already recorded in `seaql_migrations`, the
//! script keeps using that table.

pub mod adopt;
pub(crate) mod expected;
pub(crate) mod history;
pub(crate) mod migrations;
mod privileges;
pub(crate) mod repair;

pub use expected::table_names;
pub use history::{missing_migrations, require_current};
pub use privileges::{grant_publisher_sql, grant_role_sql, grant_roles_sql, missing_grants, run_grants};
pub use repair::{check_fixed_rows, has_foreign_table, is_inbox_only};

use std::time::Duration;

use database::{
    ConnectionString, Migration,
    holders::{BUSY_TABLES, await_next_attempt},
    schema::WantedSchema,
};
use tokio::time::Instant;
use tokio_postgres::{Client, error::SqlState, types::Type};

use crate::{Error, admin::holders::lock_holders, quote::quoted};
use repair::{IS_FOREIGN_TABLE, repair_sql, require_repaired_sql};

const RESTORE_SETTINGS: &str = "perform set_config('search_path', callers_path, true),
    set_config('lock_timeout', callers_lock_timeout, true);";
const RETRY_LIMIT: Duration = Duration::from_secs(300);

/// Returns a script that applies `migrations` atomically. It creates `schema` if one is given. It also restores the
/// parts of an installed outbox or inbox that another tool has removed or changed, and fails if it cannot.
#[must_use]
pub fn install_sql(migrations: &[Migration], schema: Option<&str>) -> String {
    script(migrations, &schema.map_or("null".to_owned(), quoted))
}

/// Returns the script of [`install_sql`] for the schema of `url`. The script decides which schema the URL means.
#[must_use]
pub fn install_sql_for_url(migrations: &[Migration], url: &str) -> String {
    let parsed = url.parse::<ConnectionString>().ok();
    let home = match parsed.as_ref().and_then(|url| url.get("schema")) {
        Some(schema) => format!("the schema {schema:?}"),
        None => "the first schema of the search path, which is usually public".to_owned(),
    };
    format!("-- Installs Brew in {home}.\n{}", script(migrations, &schema_sql(url)))
}

/// Returns an SQL expression for the schema in which `url` installs an outbox.
fn schema_sql(url: &str) -> String {
    let url = url.parse::<ConnectionString>().ok();
    let schema = url.as_ref().and_then(|url| url.get("schema")).map_or("null".to_owned(), quoted);
    match url.as_ref().and_then(WantedSchema::as_written).map(quoted) {
        Some(written) => {
            format!("coalesce((select nspname::text from pg_namespace where nspname = {written}), {schema})")
        }
        None => schema,
    }
}

/// `schema` is an SQL expression.
fn script(migrations: &[Migration], schema: &str) -> String {
    let step = |Migration { name, up, .. }: &Migration| {
        format!(
            "\nif '{name}' <> all (applied) then\nexecute {};\nexecute record_version using '{name}';\n\
             applied := applied || '{name}'::text;\nend if;\n",
            quoted(&format!("\n{up}"))
        )
    };
    // An application's own table named `outbox` does not conflict with the inbox, so check for it only if the
    // migrations install an outbox.
    let has_outbox = migrations.iter().any(|migration| migration.name.starts_with("outbox_"));
    let is_foreign_table = if has_outbox { IS_FOREIGN_TABLE } else { "false" };
    let prelude = include_str!("../../sql/install_prelude.sql")
        .replace(":is_foreign_table", is_foreign_table)
        .replace(":compare", &quoted(&expected::compare_sql()));
    let alters_both = migrations.iter().any(|migration| migration.name == "outbox_0031_time_ordered_ids");
    let locks = if alters_both { include_str!("../../sql/lock_for_upgrade.sql") } else { "" };
    // The repair runs before the migrations, which need the objects of earlier ones. It runs again after them, because
    // it can compare definitions only in the current version.
    let body = format!(
        "\ndeclare\n    own_schema text := {schema};\n{prelude}{locks}loop\n{}\napplied_before := applied;\n{}\n\
         exit when applied = applied_before;\nend loop;\n{}{RESTORE_SETTINGS}\nend\n",
        repair_sql(migrations),
        migrations.iter().map(step).collect::<String>(),
        require_repaired_sql(migrations),
    );
    format!("do {};\n", quoted(&body))
}

/// Runs the script from [`install_sql`]. Waits at most two seconds for each lock, and retries for up to five minutes if
/// a table is in use.
///
/// # Errors
/// Returns an error if a statement fails. After an error, nothing has changed.
pub async fn install(client: &Client, migrations: &[Migration], schema: Option<&str>) -> Result<(), Error> {
    // A repair would otherwise log a notice for each object that exists already.
    let sql = database::session::transaction_sql()
        + "set local client_min_messages = warning;"
        + &install_sql(migrations, schema);
    retry_on_locks(client, || client.batch_execute(&sql)).await
}

/// Describes each application table that one of Brew's tables shadows. A role that uses the unqualified name gets
/// Brew's table if its `search_path` lists Brew's `schema` earlier. The schema need not exist yet.
pub async fn hidden_tables(client: &Client, schema: &str) -> Result<Vec<String>, Error> {
    let rows =
        client.query_typed(include_str!("../../sql/hidden_tables.sql"), &[(&schema, Type::TEXT)]).await?;
    Ok(rows.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?)
}

/// Runs `transaction`, and retries it after a lock timeout, statement timeout or deadlock, for up to [`RETRY_LIMIT`].
pub(crate) async fn retry_on_locks<F>(client: &Client, transaction: impl Fn() -> F) -> Result<(), Error>
where
    F: Future<Output = Result<(), tokio_postgres::Error>>,
{
    let deadline = Instant::now() + RETRY_LIMIT;
    let retried = [SqlState::LOCK_NOT_AVAILABLE, SqlState::T_R_DEADLOCK_DETECTED, SqlState::QUERY_CANCELED];
    loop {
        match transaction().await {
            Err(error)
                if error.code().is_some_and(|code| retried.contains(code)) && Instant::now() < deadline =>
            {
                await_next_attempt(|| lock_holders(client, BUSY_TABLES), deadline).await?;
            }
            result => return Ok(result?),
        }
    }
}
