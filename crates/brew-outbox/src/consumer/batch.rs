//! The consumer loop, which decodes each batch and applies it in the transaction of `transaction.rs`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use inbox::internal::OldHolds;
use messaging::{
    ApplyError, HeldBack, Processing, Progress, Step,
    internal::{BatchError, Culprit},
};
use sea_orm::{DatabaseConnection, DatabaseTransaction, DbErr, TransactionTrait};

use super::{
    Accepted, ConsumeMode, Consumer, Consumption, Envelope, Failure, Place, Received,
    catch_up::CatchUp,
    failure::Cause,
    handler::{BatchHandler, Decoded, Outcome},
    isolation::{Isolation, LockTimeout},
    transaction::{Attempt, Transacted},
};
use crate::CancellationToken;

/// The delays between the attempts of an event in a draining consumer. Its other records wait meanwhile.
const QUICK_DELAYS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(200)];

impl Consumer {
    /// Consumes records and passes their events to `handler`. Unlike [`Self::run`], it does not create the dead-letter
    /// topics, prune the inbox or detect a restore of the database.
    ///
    /// # Errors
    /// Returns an error if the Kafka settings are invalid, or if the Kafka client has a fatal error.
    pub async fn consume<H: BatchHandler>(
        &self,
        handler: &H,
        mode: ConsumeMode,
        shutdown: CancellationToken,
    ) -> Result<Consumption, messaging::Error> {
        self.run_loop(handler, mode, false, shutdown).await
    }

    /// Stores offsets and gaps as [`Self::run`] does, for a caller that recovers from a restore in its own way. If the
    /// consumer isolates failures, invalid data waits too, because a dead letter would let an order time out.
    /// The inbox gets one row per event, which has the outbox id.
    #[doc(hidden)]
    pub async fn consume_without_rewinds<H: BatchHandler>(
        self,
        handler: &H,
        mode: ConsumeMode,
        shutdown: CancellationToken,
    ) -> Result<Consumption, messaging::Error> {
        Self { rewinds: false, invalid_data_waits: true, identity: inbox::Identity::OutboxRow, ..self }
            .consume_tracked(handler, mode, shutdown)
            .await
    }

    /// Consumes as [`Self::consume`] does. If the table `inbox_offsets` exists, this also stores the Kafka offsets
    /// there.
    pub(super) async fn consume_tracked<H: BatchHandler>(
        &self,
        handler: &H,
        mode: ConsumeMode,
        shutdown: CancellationToken,
    ) -> Result<Consumption, messaging::Error> {
        let Some(is_tracked) = shutdown.run_until_cancelled(self.can_track()).await else {
            return Ok(Consumption::default());
        };
        self.run_loop(handler, mode, is_tracked?, shutdown).await
    }

    async fn run_loop<H: BatchHandler>(
        &self,
        handler: &H,
        mode: ConsumeMode,
        is_tracked: bool,
        shutdown: CancellationToken,
    ) -> Result<Consumption, messaging::Error> {
        let consumer =
            messaging::Consumer::new(&self.kafka, &self.options, self.name, mode)?.tracked(is_tracked);
        let decode = |record: &Received| self.decode(handler, record);
        let process = |records, steps| self.process(handler, records, steps, mode);
        let block_aggregate = |record| self.block_aggregate(record);
        let evidence = self.isolation.as_ref().map(|one| Arc::clone(&one.evidence)).unwrap_or_default();
        let consume = consumer.run_with_waiting(decode, process, block_aggregate, &evidence, shutdown);

        let Some(isolation) = &self.isolation else { return consume.await };
        tokio::select! {
            consumed = consume => consumed,
            never = isolation.report_stuck_keys(self.name) => match never {},
        }
    }

    pub(super) fn decode<H: BatchHandler>(
        &self,
        handler: &H,
        record: &Received,
    ) -> Result<Option<Decoded<H::Event>>, String> {
        let envelope = match self.event_id_header {
            Some(name) => inbox::envelope_by_event_id(name, |name| record.header(name), record.aggregate())
                .map(|envelope| with_outbox_row(envelope, record)),
            None => Envelope::from_headers(record.header_pairs()),
        };
        let envelope = envelope.map_err(|error| error.to_string())?;
        let event = handler.decode(&envelope, record)?;
        Ok(event.map(|event| Decoded {
            envelope,
            event,
            place: record.place(),
            first_place: record.first_place(),
            redriven_from: record.redriven_from(),
        }))
    }

    async fn process<H: BatchHandler>(
        &self,
        handler: &H,
        records: Vec<Arc<Option<Decoded<H::Event>>>>,
        steps: Vec<Step>,
        mode: ConsumeMode,
    ) -> Result<Progress, BatchError> {
        if records.is_empty() {
            let taken = database::with_timeout(self.take_steps_alone(&steps)).await;
            return taken.map_err(|error| Failure::from(error).error.into());
        }

        let mut progress = self.apply_or_isolate(handler, &records, &steps, mode).await?;
        if self.options.dead_letter_aggregates_wait
            && let Progress::Applied(held) = &mut progress
        {
            CatchUp::new(self, handler, &steps).run(&records, held).await;
        }
        Ok(progress)
    }

    /// The caller splits the batch after an [`ApplyError::Data`], and dead-letters a single record.
    pub(super) async fn apply_or_isolate<H: BatchHandler>(
        &self,
        handler: &H,
        records: &[Arc<Option<Decoded<H::Event>>>],
        steps: &[Step],
        mode: ConsumeMode,
    ) -> Result<Progress, BatchError> {
        let is_running = mode == ConsumeMode::Forever;
        let mut quick_delays = QUICK_DELAYS.into_iter();
        loop {
            let lock_timeout = self.isolation.as_deref().filter(|_| is_running).map(Isolation::lock_timeout);
            let failure = match self.apply(handler, records, steps, lock_timeout).await {
                Ok(progress) => return Ok(progress),
                Err(failure) => failure,
            };

            let culprit = match failure.cause {
                Cause::EventError => Some(Culprit::Event),
                Cause::InvalidData if is_running && self.invalid_data_waits => Some(Culprit::Event),
                Cause::Reported(culprit) if is_running => Some(culprit),
                Cause::InvalidData | Cause::Reported(_) | Cause::Other => None,
            };
            let (Some(isolation), Some(culprit)) = (&self.isolation, culprit) else {
                return Err(failure.error.into());
            };
            if culprit == Culprit::Lock && lock_timeout == Some(LockTimeout::Normal) {
                isolation.evidence.record_lock_timeout(Instant::now());
            }
            let reason = failure.error.reason();

            let [record] = records else {
                log_event_error(records, reason);
                return Err(ApplyError::Data(reason.clone()).into());
            };
            let Some(Decoded { envelope, first_place, .. }) = record.as_ref() else {
                return Err(failure.error.into());
            };
            if is_running {
                return Err(BatchError::Event {
                    event_type: envelope.event_type.clone(),
                    culprit,
                    reason: reason.clone(),
                });
            }

            log_event_error(records, reason);
            let streaks = &isolation.streaks;
            match quick_delays.next().filter(|_| !streaks.failures().has_bad_key(envelope, first_place)) {
                Some(delay) => tokio::time::sleep(delay).await,
                None => return Err(streaks.judge(envelope, first_place, reason).into()),
            }
        }
    }

    /// Applies `records` and takes `steps` in one transaction.
    pub(super) async fn apply<H: BatchHandler>(
        &self,
        handler: &H,
        records: &[Arc<Option<Decoded<H::Event>>>],
        steps: &[Step],
        lock_timeout: Option<LockTimeout>,
    ) -> Result<Progress, Failure> {
        let began = Instant::now();
        let wanted: Vec<&Decoded<H::Event>> = records.iter().flat_map(Arc::as_ref).collect();
        // Each attempt at the batch overwrites the envelopes' trace context with its own spans. Work on copies, so that
        // a retry starts from the original trace context.
        let mut envelopes: Vec<Envelope> = wanted.iter().map(|one| one.envelope.clone()).collect();
        let processing =
            Processing::of(self.name, envelopes.iter_mut().zip(wanted.iter().map(|one| &one.place)));

        let mut output = None;
        let mut working_types = None;
        let mut behind = None;
        let mut cause = Cause::Other;
        let attempts = async {
            let first = Attempt { lock_timeout, after_conflict: false };
            let is_lock_timeout = |cause| lock_timeout.is_some() && cause == Cause::Reported(Culprit::Lock);
            let transacted = match self.transact(handler, &wanted, &envelopes, steps, first).await {
                Err(Failure { error: ApplyError::Conflict(_), cause }) if !is_lock_timeout(cause) => {
                    let second = Attempt { after_conflict: true, ..first };
                    self.transact(handler, &wanted, &envelopes, steps, second).await
                }
                transacted => transacted,
            };
            match transacted {
                Ok(Transacted::Committed(committed)) => {
                    output = committed.output;
                    working_types = committed.working_types;
                    Ok(committed.accepted)
                }
                Ok(Transacted::Behind(offsets)) => {
                    behind = Some(offsets);
                    Err(Failure::unavailable("the database is behind the consumer"))
                }
                Err(failure) => {
                    cause = failure.cause;
                    Err(failure)
                }
            }
        };
        let accepted = processing.run(attempts, Accepted::is_new).await;
        if let Some(offsets) = behind {
            return Ok(Progress::Behind(offsets));
        }
        let accepted = accepted.map_err(|error| Failure { error, cause })?;

        if let Some(isolation) = &self.isolation {
            let new = wanted.iter().zip(&accepted).filter(|(_, accepted)| **accepted == Accepted::New);
            isolation.record_successes(&Vec::from_iter(new.map(|(one, _)| *one)), working_types, began);
        }

        let outcomes = wanted.iter().zip(&accepted).map(|(one, accepted)| Outcome {
            envelope: &one.envelope,
            place: &one.place,
            accepted,
        });
        handler.committed(output, &outcomes.collect::<Vec<_>>());
        let mut accepted = accepted.iter();
        Ok(Progress::Applied(HeldBack::of(
            records
                .iter()
                .map(|record| Option::as_ref(record).and_then(|_| accepted.next()?.blocked_reason())),
        )))
    }

    /// Records a dead letter in the inbox, so that it blocks the later events of its aggregate.
    async fn block_aggregate(&self, record: Received) -> Result<(), ApplyError> {
        if let Some((from, aggregate)) = record.redriven_from().zip(record.aggregate()) {
            let old_holds = OldHolds::read(&self.db, self.name).await;
            let old_holds = old_holds.map_err(|error| Failure::from(error).error)?;
            // The record still has its hold from before the topic was recreated.
            if old_holds.find(&from, aggregate, record.outbox_id().unwrap_or_default()).is_some() {
                return Ok(());
            }
        }

        let noted = inbox::record_dead_letter(
            &self.db,
            self.name,
            record.aggregate(),
            &record.first_place(),
            record.outbox_id(),
        )
        .await;
        noted.map_err(|error| Failure::from(error).error)
    }
}

/// The consumer loop does not log a split, so an error that then passes would go unnoticed.
fn log_event_error<E>(records: &[Arc<Option<Decoded<E>>>], error: &Reason) {
    let mut events = records.iter().flat_map(Arc::as_ref);
    let trace_id = events.find_map(|one| one.envelope.trace.get(header::TRACEPARENT)?.split('-').nth(1));

    tracing::warn!(
        %error,
        trace_id,
        records = records.len(),
        "failed to apply the batch; isolating the event"
    );
}

/// Adds the outbox id and the source if Brew has published the record under this event id. The inbox may know the event
/// only in that form.
fn with_outbox_row(envelope: Envelope, record: &Received) -> Envelope {
    match Envelope::from_headers(record.header_pairs()) {
        Ok(Envelope { outbox_id, source, event_id, .. }) if event_id == envelope.event_id => {
            Envelope { outbox_id, source, ..envelope }
        }
        _ => envelope,
    }
}
