//! The Postgres settings that Brew depends on.
//!
//! The database's administrator can change any default for the server, the database or the role. Brew therefore applies
//! `SETTINGS` to the whole session on its own direct connections. Behind a pooler, Brew skips this step, because other
//! clients would inherit the settings. [`begin`] and [`transaction_sql`] apply the settings to one transaction, which
//! also works behind a pooler. [`begin_on_pool`] sets only the isolation level.

use sea_orm::{DatabaseConnection, DatabaseTransaction, DbErr, IsolationLevel, TransactionTrait};
use tokio_postgres::{Client, Transaction};

pub(crate) const SETTINGS: [(&str, &str); 12] = [
    // After a transaction has waited for a lock, its next statement must see what was committed during the wait.
    ("default_transaction_isolation", "read committed"),
    // With `off`, a query fails if a row-level security policy could hide rows from it. The value does not bypass the
    // policies.
    ("row_security", "off"),
    // Brew needs its triggers, which do not fire if this setting is `replica`. Only a superuser can change the setting.
    // For any other role, the value must already be `origin`, or applying the settings fails.
    ("session_replication_role", "origin"),
    // Disable these timeouts, because Brew sets its own. If the server's default were too short for a slow fetch or
    // index build, every retry of that statement would be cancelled too.
    ("statement_timeout", "0"),
    ("lock_timeout", "0"),
    ("transaction_timeout", "0"),
    ("idle_session_timeout", "0"),
    // Brew turns off planner options such as `enable_seqscan`. A plan that still needs a disabled scan or join gets a
    // very high cost estimate, which triggers JIT compilation. Compiling the query takes over a second.
    ("jit", "off"),
    // Use fixed text formats, because Brew converts partition bounds and table names to and from text.
    ("datestyle", "ISO, MDY"),
    ("timezone", "UTC"),
    ("standard_conforming_strings", "on"),
    ("quote_all_identifiers", "off"),
];

/// Returns the SQL statement that applies Brew's settings for the rest of a session.
#[must_use]
pub fn session_sql() -> String {
    set_sql(SETTINGS, false)
}

/// Returns SQL that applies Brew's settings until the current transaction ends. Run it first in the transaction, or put
/// it at the start of a multi-statement query, which Postgres runs as one implicit transaction.
#[must_use]
pub fn transaction_sql() -> String {
    // Add an idle timeout, so that a frozen client cannot keep its locks.
    let settings = SETTINGS.into_iter().chain([("idle_in_transaction_session_timeout", "30s")]);
    format!("set local transaction isolation level read committed; {};", set_sql(settings, true))
}

/// Begins a transaction and applies Brew's settings to it, overriding the session settings of `client`.
pub async fn begin(client: &mut Client) -> Result<Transaction<'_>, tokio_postgres::Error> {
    let tx = client.transaction().await?;
    tx.batch_execute(&transaction_sql()).await?;
    Ok(tx)
}

/// Begins a read committed transaction, whatever the pool's default isolation level is. Use it only for Brew's own
/// work. A transaction that runs the application's event handler must keep the default level.
pub async fn begin_on_pool(db: &DatabaseConnection) -> Result<DatabaseTransaction, DbErr> {
    db.begin_with_config(Some(IsolationLevel::ReadCommitted), None).await
}

/// Builds the statement that applies `settings`. It skips settings that already have the wanted value, and settings
/// that this version of Postgres lacks.
pub(crate) fn set_sql<'a>(settings: impl IntoIterator<Item = (&'a str, &'a str)>, local: bool) -> String {
    let rows: Vec<String> =
        settings.into_iter().map(|(name, value)| format!("('{name}', '{value}')")).collect();
    format!(
        "select set_config(name, value, {local}) from (values {}) wanted (name, value)
          where current_setting(name, true) <> value",
        rows.join(", ")
    )
}
