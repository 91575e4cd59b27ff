//! Records operators' decisions in `outbox_decisions`.

use database::Decider;
use tokio_postgres::{Client, Transaction, types::ToSql};

use crate::Error;

/// What a decision concerns.
pub(crate) enum Subject<'a> {
    Outbox,
    Row {
        id: i64,
        aggregate_id: &'a str,
    },
    /// The whole outbox, with a description of the change.
    Detail(&'a str),
}

/// Runs the statement `update`. If it changes a row, records `action` in `outbox_decisions` and returns true.
pub(crate) async fn audited_update(
    client: &mut Client,
    update: &str,
    parameters: &[&(dyn ToSql + Sync)],
    action: &str,
    decider: Decider<'_>,
) -> Result<bool, Error> {
    let tx = database::session::begin(client).await?;
    let changed = tx.execute(update, parameters).await? > 0;
    if changed {
        record_decision(&tx, action, Subject::Outbox, decider).await?;
    }
    tx.commit().await?;
    Ok(changed)
}

/// Records `action` in `tx`.
pub(crate) async fn record_decision(
    tx: &Transaction<'_>,
    action: &str,
    subject: Subject<'_>,
    decider: Decider<'_>,
) -> Result<(), Error> {
    let (id, aggregate_id, detail) = match subject {
        Subject::Outbox => (None, None, None),
        Subject::Row { id, aggregate_id } => (Some(id), Some(aggregate_id), None),
        Subject::Detail(detail) => (None, None, Some(detail)),
    };
    let sql = "insert into outbox_decisions (action, outbox_id, aggregate_id, detail, by_whom, why)
               values ($1, $2, $3, $4, $5, $6)";
    tx.execute(sql, &[&action, &id, &aggregate_id, &detail, &decider.who, &decider.why]).await?;
    Ok(())
}
