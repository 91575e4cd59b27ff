//! Inserts a batch's ids into the inbox, and reports which events are new.

use std::collections::BTreeSet;

use database::TracedStatement;
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, Statement};
use uuid::Uuid;

use crate::{
    Accepted, Arrival, Blocker, Error, Identity, blocked, encoding::StoredTexts, identity::EventKey,
};

/// Records the events of `batch` as processed by `consumer`, and returns one result per event, in the same order.
///
/// Apply the new events in the same transaction. If the batch contains an event twice, only the first copy is new. A
/// blocked event is recorded as a dead letter, and not as processed. Send each blocked event to the dead-letter topic
/// before you commit its offset.
///
/// If two transactions accept the same event, the second waits for the first, and sees the event as new only if the
/// first rolls back. The ids are inserted in sorted order, so two batches cannot deadlock.
///
/// # Errors
/// Returns an error if a statement fails. The transaction must then be rolled back.
pub async fn accept(
    tx: &DatabaseTransaction,
    consumer: &str,
    identity: Identity,
    batch: &[Arrival<'_>],
) -> Result<Vec<Accepted>, Error> {
    let mut given = Vec::new();
    for arrival in batch {
        given.push(arrival.envelope.source.as_str());
        given.extend(arrival.first_place.map(|_| arrival.envelope.aggregate_id.as_str()));
    }
    let texts = StoredTexts::read(tx, given).await.map_err(Error::Accept)?;

    let blockers = blocked::find_blockers(tx, consumer, batch, &texts).await.map_err(Error::Waits)?;
    let unblocked = batch.iter().zip(&blockers).filter(|(_, blocker)| blocker.is_none());
    let keys = Vec::from_iter(unblocked.map(|(arrival, _)| identity.stored_keys(arrival.envelope, &texts)));
    let sorted = keys.iter().flatten().cloned().collect();
    let inserted = insert(tx, consumer, sorted).await.map_err(Error::Accept)?;

    // An event is known if the inbox already had either form of its id.
    let known = keys.into_iter().filter(|forms| !forms.iter().all(|key| inserted.contains(key)));
    let mut known: BTreeSet<EventKey> = known.map(|[shared, _]| shared).collect();
    let outcome = |(arrival, blocker): (&Arrival<'_>, Option<Blocker>)| match blocker {
        Some(blocker) => Accepted::Waits(blocker),
        // `insert` returns true only once per key, so a second copy of the event in this batch counts as a duplicate.
        None if known.insert(identity.key(arrival.envelope, &texts)) => Accepted::New,
        None => Accepted::Known,
    };
    Ok(batch.iter().zip(blockers).map(outcome).collect())
}

/// Inserts `keys` in sorted order, and returns the keys that were not in the inbox before.
async fn insert(
    tx: &DatabaseTransaction,
    consumer: &str,
    keys: BTreeSet<EventKey>,
) -> Result<BTreeSet<EventKey>, DbErr> {
    let (outbox_ids, sources, event_ids): (Vec<i64>, Vec<String>, Vec<Uuid>) = keys.into_iter().collect();
    let values: [sea_orm::Value; 4] = [outbox_ids.into(), sources.into(), event_ids.into(), consumer.into()];
    let statement =
        Statement::from_sql_and_values(DbBackend::Postgres, include_str!("../sql/accept.sql"), values);

    let rows = tx.query_all_raw(statement).traced("INSERT", "processed_outbox_ids").await?;
    rows.iter()
        .map(|row| {
            Ok((row.try_get("", "outbox_id")?, row.try_get("", "source")?, row.try_get("", "event_id")?))
        })
        .collect()
}
