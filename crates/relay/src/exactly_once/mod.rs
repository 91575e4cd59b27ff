//! Exactly-once delivery: each batch is one Kafka transaction (`docs/design/exactly-once.md`).
//!
//! A **lane** is a quarter of the shards. Each lane has its own transactional id, and is owned by one worker of one
//! replica at a time. Besides its events, each Kafka transaction contains a **progress record** that lists those
//! events.
//!
//! A new producer first fences the lane's previous producer, which makes the broker commit or abort any open
//! transaction. The worker then reads the progress records and marks the rows that they list. It fetches pending rows
//! only after it has marked the listed rows as published. A row is therefore sent again only if its event never became
//! visible to `read_committed` consumers.

mod lane;

use messaging::producer::{Producer, SendOutcome};
use outbox::{
    Claim, SHARDS, Session,
    lane::{LANES, lane_of},
};
use tokio_util::sync::CancellationToken;

use crate::{
    Error, Report, Setup, Turn, TurnError,
    publish::{self, Batch, Choice, Strategy, Worker},
};
use lane::Lane;

/// The JSON size of one event in a progress record: an id of up to 20 characters and a UUID.
const PROGRESS_BYTES_PER_EVENT: usize = 60;
/// The size of a progress record's other fields, its key and Kafka's framing.
const PROGRESS_OVERHEAD_BYTES: usize = 500;

/// Runs one worker per lane until `stop` is cancelled. In `Mode::UntilDrained`, this also returns once the outbox is
/// drained.
pub(crate) async fn run(setup: &Setup, stop: &CancellationToken) -> Result<Report, Error> {
    let worker = |number| Worker::new(setup.clone(), ExactlyOnce { lane: Lane::new(number), owned: false });
    publish::join((0..LANES).map(|number| worker(number).run(stop.clone())).collect()).await
}

struct ExactlyOnce {
    lane: Lane,
    /// Whether this worker's `Session` holds the lane's advisory lock.
    owned: bool,
}

impl Strategy for ExactlyOnce {
    const EXCLUSIVE: bool = true;

    /// The progress record that lists a batch's events must fit into one Kafka record.
    fn row_limit(setup: &Setup) -> usize {
        let room = setup.kafka.max_message_bytes.saturating_sub(PROGRESS_OVERHEAD_BYTES);
        (room / PROGRESS_BYTES_PER_EVENT).max(1)
    }

    fn lane(&self) -> Option<i16> {
        Some(self.lane.number)
    }

    async fn connect_session(&mut self, setup: &Setup) -> Result<Session, outbox::Error> {
        self.owned = false;
        Session::connect(&setup.direct_session()).await
    }

    async fn choose(&mut self, session: &mut Session, truncated: bool) -> Result<Choice, outbox::Error> {
        let mut shards = if truncated { (0..SHARDS).collect() } else { session.poll().await?.shards };
        shards.retain(|shard| lane_of(*shard) == self.lane.number);
        if shards.is_empty() {
            return Ok(Choice::Skip(Turn::Idle));
        }
        self.owned = self.owned || session.try_lock_lane(self.lane.number).await?;
        Ok(if self.owned { Choice::Claim(shards) } else { Choice::Skip(Turn::Standby) })
    }

    async fn connect_producer(
        &mut self,
        setup: &Setup,
        session: &mut Session,
    ) -> Result<Producer, TurnError> {
        self.lane.open(session, setup).await
    }

    async fn produce(
        &self,
        producer: &mut Producer,
        claim: &Claim<'_>,
        batch: Batch<'_>,
    ) -> Result<SendOutcome, TurnError> {
        let deadline = batch.deadline;
        producer.begin().await?;
        let mut outcome = batch.send(producer).await;
        let acknowledged: Vec<usize> =
            (0..outcome.acks.len()).filter(|position| outcome.acks[*position].is_some()).collect();
        let sent = claim.progress(&acknowledged)?;
        if let Some(offset) = self.lane.end_transaction(producer, claim, sent, &mut outcome, deadline).await {
            claim.record_progress(self.lane.number, offset).await?;
        }
        Ok(outcome)
    }
}
