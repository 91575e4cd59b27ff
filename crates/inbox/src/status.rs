//! The state of one consumer, for its metrics, `doctor`, `brewctl inbox status` and the console.

use std::time::Duration;

use serde::Serialize;
use tokio_postgres::Error;

use crate::session::Session;

/// A waiting event of this age is a problem. The alert `EventsAreWaiting` has the same limit.
const OLD_AFTER: Duration = Duration::from_secs(300);

/// The result of [`consumer_status`].
#[derive(Clone, Debug, Default, Serialize)]
pub struct ConsumerStatus {
    /// Whether a receiver has registered the consumer.
    pub is_registered: bool,
    /// Whether an operator has paused delivery.
    pub is_paused: bool,
    /// Every topic that the consumer has registered or read.
    pub topics: Vec<String>,
    /// Describes each gap that no operator has accepted.
    pub gaps: Vec<String>,
    /// The positions at which a Rust consumer retries an event while it reads on, as `topic/partition/offset`.
    pub held_offsets: Vec<String>,
    /// Why the consumer's last attempt to prune its ids failed, and the fix.
    pub pruning_problem: Option<String>,
    /// Why a receiver has not been ready within the last minute.
    pub receiver_problem: Option<String>,
    /// The keys that are held by dead letters of a Rust consumer or of a 1.2.0 receiver.
    pub keys_behind_dead_letters: i64,
    /// The waiting events that need an operator.
    pub parked: i64,
    /// The waiting events that have failed, and will be tried again.
    pub retrying: i64,
    /// The waiting events that have not been tried.
    pub queued: i64,
    /// The waiting events whose last answer was 429, 502 or 503.
    pub unavailable: i64,
    /// The events that are parked after two 2xx answers.
    pub without_proof: i64,
    /// The waiting events whose dead letter could not be written.
    pub without_dead_letter: i64,
    /// The waiting events that also have a dead letter.
    #[serde(skip)]
    pub with_dead_letter: i64,
    /// The size of all waiting records.
    pub bytes: i64,
    /// The longest time for which a key has made no progress, or 0. The age of a draining backlog does not count.
    pub oldest_age_ms: i64,
    /// The partitions that have a backlog.
    pub backlog: Vec<Backlog>,
}

/// The queued events of one partition that no failed event holds back. They count as lag.
#[derive(Clone, Debug, Serialize)]
pub struct Backlog {
    /// The partition's topic.
    pub topic: String,
    /// The partition's number.
    pub partition: i32,
    /// The number of events.
    pub events: i64,
    /// The size of their records.
    pub bytes: i64,
}

/// The result of [`backlogs`].
#[derive(Default)]
pub struct Backlogs {
    /// The partitions that have a backlog.
    pub partitions: Vec<Backlog>,
    oldest_age_ms: i64,
}

impl ConsumerStatus {
    /// The number of all waiting events.
    #[must_use]
    pub fn waiting(&self) -> i64 {
        self.parked + self.retrying + self.queued
    }

    /// The parked events, and the keys that a receiver's dead letters of version 1.2.0 hold.
    #[must_use]
    pub fn needing_an_operator(&self) -> i64 {
        self.parked + if self.is_registered { self.keys_behind_dead_letters } else { 0 }
    }

    /// Whether an event has waited for over five minutes.
    #[must_use]
    pub fn has_old_event(&self) -> bool {
        self.oldest_age_ms > OLD_AFTER.as_millis() as i64
    }
}

/// Reads the consumer's state.
pub async fn consumer_status(session: Session<'_>) -> Result<ConsumerStatus, Error> {
    let row = &session.query(include_str!("../sql/status.sql"), &[]).await?[0];
    let Backlogs { partitions: backlog, oldest_age_ms } = backlogs(session).await?;
    Ok(ConsumerStatus {
        is_registered: row.try_get("is_registered")?,
        is_paused: row.try_get("is_paused")?,
        topics: row.try_get("topics")?,
        gaps: row.try_get("gaps")?,
        held_offsets: row.try_get("held_offsets")?,
        pruning_problem: row.try_get("pruning_problem")?,
        receiver_problem: row.try_get("receiver_problem")?,
        keys_behind_dead_letters: row.try_get("keys_behind_dead_letters")?,
        with_dead_letter: row.try_get("with_dead_letter")?,
        parked: row.try_get("parked")?,
        retrying: row.try_get("retrying")?,
        queued: row.try_get("queued")?,
        unavailable: row.try_get("unavailable")?,
        without_proof: row.try_get("without_proof")?,
        without_dead_letter: row.try_get("without_dead_letter")?,
        bytes: row.try_get("bytes")?,
        oldest_age_ms,
        backlog,
    })
}

/// Reads all of the consumer's waiting events.
pub async fn backlogs(session: Session<'_>) -> Result<Backlogs, Error> {
    let mut found = Backlogs::default();
    for row in session.query(include_str!("../sql/backlog.sql"), &[]).await? {
        found.oldest_age_ms = found.oldest_age_ms.max(row.try_get("oldest_age_ms")?);
        found.partitions.push(Backlog {
            topic: row.try_get("topic")?,
            partition: row.try_get("partition")?,
            events: row.try_get("events")?,
            bytes: row.try_get("bytes")?,
        });
    }

    found.partitions.retain(|backlog| backlog.events > 0);
    Ok(found)
}
