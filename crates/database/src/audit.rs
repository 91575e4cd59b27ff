//! The audit trail of changes that operators make through a service's API. `brewctl audit` reads it.

use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, Statement};

use crate::Migration;

const INSERT: &str = "insert into operator_actions (action, subject, by_whom) values ($1, $2, $3)";

/// Returns the migrations that create the table `operator_actions`.
#[must_use]
pub fn migrations() -> Vec<Migration> {
    vec![crate::migration!("audit", "0001_create_operator_actions")]
}

/// Records that `operator` applied `action` to `subject`. Pass the transaction that makes the change.
pub async fn record(
    tx: &DatabaseTransaction,
    operator: &str,
    action: &str,
    subject: &str,
) -> Result<(), DbErr> {
    let values = [action.into(), subject.into(), operator.into()];
    tx.execute_raw(Statement::from_sql_and_values(DbBackend::Postgres, INSERT, values)).await.map(drop)
}
