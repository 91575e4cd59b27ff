//! Records operators' decisions in `outbox_decisions`.

use database::Decider;
use tokio_postgres::{Client, Transaction};

use crate::{Error, Parked};

/// Runs the statement `update`. If it changes a row, records `action` in `outbox_decisions` and returns true.
pub(crate) async fn audited_update(
    client: &mut Client,
    update: &str,
    action: &str,
    decider: Decider<'_>,
) -> Result<bool, Error> {
    let tx = database::session::begin(client).await?;
    let changed = tx.execute(update, &[]).await? > 0;
    if changed {
        record_decision(&tx, action, None, decider).await?;
    }
    tx.commit().await?;
    Ok(changed)
}

/// Records `action` in `tx`. `row` is `None` if the action concerns the whole outbox.
pub(crate) async fn record_decision(
    tx: &Transaction<'_>,
    action: &str,
    row: Option<&Parked>,
    decider: Decider<'_>,
) -> Result<(), Error> {
    let (id, aggregate) = (row.map(|row| row.outbox_id), row.map(|row| row.aggregate_id.as_str()));
    let sql = "insert into outbox_decisions (action, outbox_id, aggregate_id, by_whom, why)
               values ($1, $2, $3, $4, $5)";
    tx.execute(sql, &[&action, &id, &aggregate, &decider.who, &decider.why]).await?;
    Ok(())
}
