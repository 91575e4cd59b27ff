//! The steps of the publish loop that differ between polling, CDC and exactly-once delivery.

use std::{collections::BTreeMap, time::Duration};

use messaging::producer::{Producer, RefusedReason, SendOutcome};
use outbox::{Claim, PendingRow, Session};
use tokio::time::Instant;

use crate::{
    RecordFormat, Setup, Turn, TurnError, connector::spilled::Spilled, records::Decoded, routing::Routes,
};

/// What a worker does in this iteration.
pub(crate) enum Choice {
    /// Try to lock these shards.
    Claim(Vec<i16>),
    /// Lock nothing, and end the iteration with this result.
    Skip(Turn),
}

impl Choice {
    pub(crate) fn claim_or_idle(shards: Vec<i16>) -> Self {
        if shards.is_empty() { Self::Skip(Turn::Idle) } else { Self::Claim(shards) }
    }
}

/// The rows to send to Kafka in one iteration.
pub(crate) struct Batch<'a> {
    pub(crate) rows: &'a [PendingRow<'a>],
    /// The rows that the broker has already rejected, keyed by their position in `rows`. These rows are not sent, and
    /// neither are later rows of their aggregates.
    pub(crate) skip: BTreeMap<usize, RefusedReason>,
    pub(crate) deadline: Instant,
    pub(crate) format: RecordFormat,
    /// The records of `rows`, in connector mode.
    pub(crate) spilled: Option<&'a Spilled<'a>>,
    pub(crate) routes: &'a Routes<'a>,
}

impl Batch<'_> {
    pub(crate) async fn send(self, producer: &mut Producer) -> SendOutcome {
        let decoded = Decoded::new(self.rows);
        let mut records = decoded.records(self.format);
        if let Some(spilled) = self.spilled {
            spilled.replace_in(&mut records);
        }
        self.routes.send(producer, self.skip, records, self.deadline).await
    }
}

/// Adapts the publish loop to one mode. The methods are listed in the order in which an iteration calls them.
pub(crate) trait Strategy {
    /// Whether the `Session` holds an exclusive lock between batches, as it does in exactly-once delivery. If so, the
    /// `Session` and the producer are replaced together. A replica that cannot reach Kafka therefore releases the lock,
    /// and another replica can take over.
    const EXCLUSIVE: bool = false;

    /// Whether the worker borrows its `Session` and its producer from the database's pool, for one iteration at a time.
    const BORROWS: bool = false;

    /// The most rows that a batch can have, whatever the settings allow.
    fn row_limit(_setup: &Setup) -> usize {
        usize::MAX
    }

    fn lane(&self) -> Option<i16> {
        None
    }

    /// Waits until this worker is needed for another iteration. Returns false to stop this worker.
    async fn wait_until_needed(&mut self) -> bool {
        true
    }

    async fn connect_session(&mut self, setup: &Setup) -> Result<Session, outbox::Error>;

    /// Chooses the shards to lock in this iteration. `truncated` is true if the previous iteration left pending rows
    /// behind in its shards.
    async fn choose(&mut self, session: &mut Session, truncated: bool) -> Result<Choice, outbox::Error>;

    async fn connect_producer(
        &mut self,
        setup: &Setup,
        _session: &mut Session,
    ) -> Result<Producer, TurnError> {
        let Setup { kafka, options, .. } = setup;
        // A linger would delay every event. A backlog's larger batches make up for the requests that it would save.
        let linger = Duration::ZERO;
        Ok(Producer::connect_with_linger(kafka, &setup.client_id(), linger, options.connect_timeout())
            .await?)
    }

    /// Called after the fetch, so that the strategy can see which shards were locked.
    fn claimed(&mut self, _claim: &Claim<'_>) {}

    async fn produce(
        &self,
        producer: &mut Producer,
        _claim: &Claim<'_>,
        batch: Batch<'_>,
    ) -> Result<SendOutcome, TurnError> {
        Ok(batch.send(producer).await)
    }

    fn finished(&mut self, _result: &Result<Turn, TurnError>) {}

    /// Whether this worker may stop its frequent polls while the outbox is idle, and sleep until it is woken.
    fn may_sleep(&self) -> bool {
        false
    }

    /// Called once, when the worker stops.
    async fn leave(&mut self, _session: &mut Session) -> Result<(), outbox::Error> {
        Ok(())
    }
}
