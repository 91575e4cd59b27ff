//! The inbox applies each event once per consumer, however often Kafka delivers it. This crate does not use Kafka.
//!
//! A consumer handles a batch in one Postgres transaction:
//!
//! 1. [`accept`] inserts the events' ids into `processed_outbox_ids` and reports which events are new.
//! 2. The consumer applies the new events and commits. It commits its Kafka offsets afterwards.
//!
//! A **dead letter** is a record that the consumer could not apply and copied to a dead-letter topic. An operator can
//! discard or **redrive** it. A redrive publishes the record to its original topic again. A record's **original
//! position** is the position at which it was first published, before any redrive.
//!
//! A consumer can let a dead letter **block** its aggregate, by calling [`record_dead_letter`]. The aggregate's later
//! records are then dead-lettered too, until the blocking record is applied or discarded.
//!
//! [`run_pruner`] deletes the ids of events that can no longer be redelivered.
//!
//! Consumers in other languages use the same table through the SQL functions that `migrations/0005_sql_inbox.up.sql`
//! describes.

mod blocked;
mod compat;
mod decisions;
mod event_id;
mod identity;
#[doc(hidden)]
pub mod internal;
mod offsets;
mod old_holds;
mod prune;
mod pruning_problem;
mod session;
mod stamps;
mod status;
mod text;
mod waiting;
mod watches;

use std::collections::BTreeSet;

pub use database::Decider;
use database::{Migration, internal::TracedStatement, migration};
use events::{Envelope, Place};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, Statement};
use uuid::Uuid;

use crate::{identity::EventKey, text::Escapes};

pub use blocked::{Blocker, is_denied_holds, record_dead_letter};
pub use compat::*;
pub use decisions::{
    Action, DeadLetter, blocked_aggregates, blocking_positions, decided_dead_letters, record_decision,
    release,
};
pub use event_id::{envelope_by_event_id, event_uuid};
pub use identity::{Identity, add_event_ids};
pub use offsets::{advance_offsets, can_store_offsets};
pub use prune::{Options, check_retention, prune, run_pruner};

/// An error from the inbox.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Inserting the event ids failed. The caller must roll back its transaction.
    #[error("failed to insert into the inbox")]
    Accept(#[source] DbErr),
    /// Reading or writing the blocked aggregates failed.
    #[error("failed to record dead letters in the inbox")]
    Waits(#[source] DbErr),
    /// Deleting old inbox rows failed.
    #[error("failed to prune the inbox")]
    Prune(#[source] DbErr),
    /// An operator's query or decision about dead letters failed.
    #[error("dead-letter query failed")]
    Operate(#[from] tokio_postgres::Error),
    /// The inbox's retention is too short: rows would be pruned while their events can still be redelivered.
    #[error(
        "`inbox.retention_ms` is {retention_ms}; it must exceed the sum of `retention.ms` and `segment.ms` \
         of topic `{topic}` ({kept}) and `inbox.longest_replay_ms` ({longest_replay_ms})"
    )]
    Forgets {
        /// The value of `inbox.retention_ms`.
        retention_ms: u64,
        /// The topic that retains its records for too long.
        topic: String,
        /// The sum of the topic's `retention.ms` and `segment.ms`.
        kept: String,
        /// The value of `inbox.longest_replay_ms`.
        longest_replay_ms: u64,
    },
}

/// An event that the consumer has received.
#[derive(Debug, Clone, Copy)]
pub struct Arrival<'a> {
    /// The event's envelope.
    pub envelope: &'a Envelope,
    /// The position at which the record was first published. If it is `None`, dead letters never block the event.
    pub first_place: Option<&'a Place>,
}

impl<'a> Arrival<'a> {
    /// Describes an event whose original position is `first_place`. If `can_be_blocked` is true, an earlier dead letter
    /// of the same aggregate blocks the event.
    #[must_use]
    pub fn new(envelope: &'a Envelope, first_place: &'a Place, can_be_blocked: bool) -> Self {
        Self { envelope, first_place: can_be_blocked.then_some(first_place) }
    }
}

/// The result of [`accept`] for one event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Accepted {
    /// The event is new. The caller must apply it in the same transaction.
    New,
    /// The event is a duplicate. The caller must skip it.
    Known,
    /// An earlier dead letter blocks the event. The caller must dead-letter it too.
    Waits(Blocker),
}

impl Accepted {
    /// Returns `Some(true)` for a new event, `Some(false)` for a duplicate and `None` for a blocked event.
    #[must_use]
    pub fn is_new(&self) -> Option<bool> {
        match self {
            Self::New => Some(true),
            Self::Known => Some(false),
            Self::Waits(_) => None,
        }
    }

    /// The reason to write into a blocked event's dead letter, or `None` if the event is not blocked.
    #[must_use]
    pub fn blocked_reason(&self) -> Option<String> {
        let Self::Waits(blocker) = self else { return None };
        let outbox_id = blocker.outbox_id.map(|id| format!("outbox-id {id}, ")).unwrap_or_default();
        Some(format!("{BLOCKED_REASON} {outbox_id}{}", blocker.place))
    }
}

/// The prefix of the reason in a blocked event's dead letter. This text must not change, because [`is_blocked_reason`]
/// looks for it in the headers of existing dead letters.
const BLOCKED_REASON: &str = "waits behind";

/// Whether a dead letter's reason comes from [`Accepted::blocked_reason`]. Such a record was dead-lettered only because
/// an earlier dead letter blocked it.
#[must_use]
pub fn is_blocked_reason(reason: &str) -> bool {
    reason.starts_with(BLOCKED_REASON)
}

/// The inbox's migrations, in order.
#[must_use]
pub fn migrations() -> Vec<Migration> {
    // Add `if not exists` to the migrations, so that they can run again on a database that was created from a
    // schema-only dump. Such a database has the tables but no migration history. A repair also runs them again.
    let repeatable = |migration: Migration| {
        let up = migration.up.replace("create table ", "create table if not exists ");
        let up = up.replace("drop constraint ", "drop constraint if exists ");
        Migration { up: up.replace("create index ", "create index if not exists "), ..migration }
    };
    [
        migration!("inbox", "0001_create_processed_outbox_ids"),
        migration!("inbox", "0002_index_processed_at"),
        migration!("inbox", "0003_create_dead_letters"),
        migration!("inbox", "0004_audit_release"),
        migration!("inbox", "0005_sql_inbox"),
        migration!("inbox", "0006_create_offsets"),
        Migration::new(
            "inbox_0007_follow_the_schema",
            include_str!("../migrations/0007_follow_the_schema.up.sql"),
            // Reverting restores the functions of migration 0005.
            concat!(
                include_str!("../migrations/0005_sql_inbox.up.sql"),
                include_str!("../migrations/0007_follow_the_schema.down.sql")
            ),
        ),
        migration!("inbox", "0008_warn_about_young_ids"),
        Migration::new(
            "inbox_0009_waiting_events",
            include_str!("../migrations/0009_waiting_events.up.sql"),
            // Reverting restores the function of migration 0008.
            concat!(
                include_str!("../migrations/0009_waiting_events.down.sql"),
                include_str!("../migrations/0008_warn_about_young_ids.up.sql")
            ),
        ),
        migration!("inbox", "0010_pruning_problem"),
        migration!("inbox", "0011_watches"),
        migration!("inbox", "0012_advice"),
        migration!("inbox", "0013_safe_defaults"),
    ]
    .map(repeatable)
    .into()
}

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
    let mut texts = Vec::new();
    for arrival in batch {
        texts.push(arrival.envelope.source.as_str());
        texts.extend(arrival.first_place.map(|_| arrival.envelope.aggregate_id.as_str()));
    }
    let escapes = Escapes::find(tx, texts).await.map_err(Error::Accept)?;

    let blockers = blocked::find_blockers(tx, consumer, batch, &escapes).await.map_err(Error::Waits)?;
    let unblocked = batch.iter().zip(&blockers).filter(|(_, blocker)| blocker.is_none());
    let keys = Vec::from_iter(unblocked.map(|(arrival, _)| identity.stored_keys(arrival.envelope, &escapes)));
    let sorted = keys.iter().flatten().cloned().collect();
    let inserted = insert(tx, consumer, sorted).await.map_err(Error::Accept)?;

    // An event is known if the inbox already had either form of its id.
    let known = keys.into_iter().filter(|forms| !forms.iter().all(|key| inserted.contains(key)));
    let mut known: BTreeSet<EventKey> = known.map(|[shared, _]| shared).collect();
    let outcome = |(arrival, blocker): (&Arrival<'_>, Option<Blocker>)| match blocker {
        Some(blocker) => Accepted::Waits(blocker),
        // `insert` returns true only once per key, so a second copy of the event in this batch counts as a duplicate.
        None if known.insert(identity.key(arrival.envelope, &escapes)) => Accepted::New,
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
