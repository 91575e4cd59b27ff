//! The Postgres settings that Brew depends on.
//!
//! The database's administrator can change any default for the server, the database or the role. Brew
//! therefore applies [`SETTINGS`] to each direct connection. Behind a pooler, other clients would inherit them, so each
//! of Brew's transactions applies them again.

use sea_orm::{DatabaseConnection, DatabaseTransaction, DbErr, IsolationLevel, TransactionTrait};
use tokio_postgres::{Client, Transaction};

pub(crate) const SETTINGS: [(&str, &str); 12] = [
    // A statement that follows a lock must see what was committed while the transaction waited for that lock.
    ("default_transaction_isolation", "read committed"),
    // A query fails if a policy could hide rows from it. This setting bypasses no policy.
    ("row_security", "off"),
    // Triggers must fire. Only a superuser can change this, so any other role gets an error.
    ("session_replication_role", "origin"),
    // Brew sets its own limits. A shorter one would cancel the same fetch or index build again and again.
    ("statement_timeout", "0"),
    ("lock_timeout", "0"),
    ("transaction_timeout", "0"),
    ("idle_session_timeout", "0"),
    // Brew disables some plans, which inflates the estimated costs. Compiling such a query takes over a second.
    ("jit", "off"),
    // Partition bounds and table names pass through text.
    ("datestyle", "ISO, MDY"),
    ("timezone", "UTC"),
    ("standard_conforming_strings", "on"),
    ("quote_all_identifiers", "off"),
];

/// The statement that applies the settings for the rest of a session.
#[must_use]
pub fn session_sql() -> String {
    set_sql(SETTINGS, false)
}

/// The statements with which each transaction starts. They also work at the start of a multi-statement query.
#[must_use]
pub fn transaction_sql() -> String {
    // A client that freezes must not keep its locks.
    let settings = SETTINGS.into_iter().chain([("idle_in_transaction_session_timeout", "30s")]);
    format!("set local transaction isolation level read committed; {};", set_sql(settings, true))
}

/// Begins one of Brew's own transactions on any client.
///
/// # Errors
/// Returns an error if the transaction cannot start or a setting cannot be applied.
pub async fn begin(client: &mut Client) -> Result<Transaction<'_>, tokio_postgres::Error> {
    let tx = client.transaction().await?;
    tx.batch_execute(&transaction_sql()).await?;
    Ok(tx)
}

/// Begins one of Brew's own transactions on any pool. A transaction that runs a user's handler must not use this.
///
/// # Errors
/// Returns an error if the transaction cannot start.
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
