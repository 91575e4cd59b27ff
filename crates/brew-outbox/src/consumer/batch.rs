//! The consumer loop, which decodes each batch and applies it in the transaction of `transaction.rs`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use events::Envelope;
use inbox::Accepted;
use messaging::{
    Received,
    consumer::{
        ApplyError, ConsumeMode, Consumption, Culprit, ErrorKind, HeldBack, IsDiscarded, Progress, Step,
    },
    processing::Processing,
};

use super::{
    Consumer,
    catch_up::CatchUp,
    failure::Failure,
    handler::{BatchHandler, Decoded, Outcome},
    isolation::{Isolation, LockTimeout},
    transaction::{Attempt, Transacted},
};
use crate::{CancellationToken, Error};

/// The delays between the attempts of an event in a draining consumer. Its other records wait meanwhile.
const QUICK_DELAYS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(200)];

impl Consumer {
    /// A process that was cut off from its group can return during a replay, or after a rename. It then leaves the
    /// group, which the command needs empty, and waits as it does at start-up.
    pub(super) async fn run_loop<H: BatchHandler>(
        &self,
        handler: &H,
        mode: ConsumeMode,
        shutdown: CancellationToken,
    ) -> Result<Consumption, Error> {
        let mut total = Consumption::default();
        loop {
            let consumer = Self { leave: shutdown.child_token(), ..self.clone() };
            total = total + consumer.run_members(handler, mode).await?;
            if !consumer.leave.is_cancelled() {
                return Ok(total);
            }

            match shutdown.run_until_cancelled(self.await_inbox(mode)).await {
                Some(prepared) => prepared?,
                None => return Ok(total),
            }
        }
    }

    async fn run_members<H: BatchHandler>(
        &self,
        handler: &H,
        mode: ConsumeMode,
    ) -> Result<Consumption, messaging::Error> {
        let mut consumer = messaging::consumer::Consumer::new(&self.kafka, &self.options, self.name, mode)?;
        if let Some(isolation) = &self.isolation {
            consumer.evidence = Arc::clone(&isolation.evidence);
        }
        // A caller that recovers in its own way brings a restored database up to Kafka's offsets.
        consumer.stored_offsets = self.rewinds.then(|| self.stored_offsets());
        consumer.is_discarded = self.rewinds.then(|| self.discard_check());

        let decode = |record: &Received| self.decode(handler, record);
        let process = |records, steps| self.process(handler, records, steps, mode);
        let block_aggregate = |record| self.block_aggregate(record);
        let consume = consumer.run(decode, process, block_aggregate, self.leave.clone());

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
            partition_count: record.partition_count(),
        }))
    }

    async fn process<H: BatchHandler>(
        &self,
        handler: &H,
        records: Vec<Arc<Option<Decoded<H::Event>>>>,
        steps: Vec<Step>,
        mode: ConsumeMode,
    ) -> Result<Progress, ApplyError> {
        if records.is_empty() {
            let taken = database::with_timeout(self.take_steps_alone(&steps)).await;
            return taken.map_err(|error| Failure::from(error).error);
        }

        let mut progress = self.apply_or_isolate(handler, &records, &steps, mode).await?;
        if self.options.dead_letter_aggregates_wait
            && let Progress::Applied(held) = &mut progress
        {
            CatchUp::new(self, handler, &steps).run(&records, held).await;
        }
        Ok(progress)
    }

    /// The caller splits the batch after an [`ErrorKind::Data`], and dead-letters a single record.
    async fn apply_or_isolate<H: BatchHandler>(
        &self,
        handler: &H,
        records: &[Arc<Option<Decoded<H::Event>>>],
        steps: &[Step],
        mode: ConsumeMode,
    ) -> Result<Progress, ApplyError> {
        let is_running = mode == ConsumeMode::Forever;
        let mut quick_delays = QUICK_DELAYS.into_iter();
        loop {
            let lock_timeout = self.isolation.as_deref().filter(|_| is_running).map(Isolation::lock_timeout);
            let Failure { error, culprit } = match self.apply(handler, records, steps, lock_timeout).await {
                Ok(progress) => return Ok(progress),
                Err(failure) => failure,
            };

            let culprit = culprit.filter(|culprit| match error.kind {
                ErrorKind::Data => is_running && self.invalid_data_waits,
                // A draining consumer cannot let an event wait, so it isolates only events that may be bad.
                _ => is_running || *culprit == Culprit::Event,
            });
            let (Some(isolation), Some(culprit)) = (&self.isolation, culprit) else { return Err(error) };
            if culprit == Culprit::Lock && lock_timeout == Some(LockTimeout::Normal) {
                isolation.evidence.record_lock_timeout(Instant::now());
            }

            let [record] = records else {
                log_event_error(&error, records.len());
                return Err(ApplyError { kind: ErrorKind::Data, ..error });
            };
            let Some(Decoded { envelope, first_place, .. }) = record.as_ref() else { return Err(error) };
            if is_running {
                let kind = ErrorKind::Event { event_type: envelope.event_type.clone(), culprit };
                return Err(ApplyError { kind, ..error });
            }

            log_event_error(&error, records.len());
            let streaks = &isolation.streaks;
            match quick_delays.next().filter(|_| !streaks.failures().has_bad_key(envelope, first_place)) {
                Some(delay) => tokio::time::sleep(delay).await,
                None => return Err(streaks.judge(envelope, first_place, error)),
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
        let mut culprit = None;
        let attempts = async {
            let first = Attempt { lock_timeout, after_conflict: false };
            let transacted = match self.transact(handler, &wanted, &envelopes, steps, first).await {
                Err(failure) if is_worth_repeating(&failure, lock_timeout) => {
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
                    culprit = failure.culprit;
                    Err(failure)
                }
            }
        };
        let accepted = processing.run(attempts, Accepted::is_new).await;
        if let Some(offsets) = behind {
            return Ok(Progress::Behind(offsets));
        }
        let accepted = accepted.map_err(|error| Failure { error, culprit })?;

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

    fn discard_check(&self) -> IsDiscarded {
        let (db, name) = (self.db.clone(), self.name);
        Arc::new(move |record: &Received| {
            let db = db.clone();
            let id = inbox::discarded::record_id(&record.first_place(), &record.key, &record.payload);
            Box::pin(async move {
                let check = database::with_timeout(inbox::discarded::is_discarded(&db, name, id));
                check.await.map_err(|error| Failure::from(error).error)
            })
        })
    }

    /// Records a dead letter in the inbox, so that it blocks the later events of its aggregate.
    async fn block_aggregate(&self, record: Received) -> Result<(), ApplyError> {
        let noted = inbox::holds::record_dead_letter(
            &self.db,
            self.name,
            record.aggregate(),
            &record.first_place(),
            record.redriven_from().as_ref(),
            record.partition_count(),
            record.outbox_id(),
        )
        .await;
        noted.map_err(|error| Failure::from(error).error)
    }
}

/// A conflict is repeated at once, unless the handler has already waited for the consumer's own `lock_timeout`.
fn is_worth_repeating(failure: &Failure, lock_timeout: Option<LockTimeout>) -> bool {
    let is_lock_timeout = lock_timeout.is_some() && failure.culprit == Some(Culprit::Lock);
    failure.error.kind == ErrorKind::Conflict && !is_lock_timeout
}

/// The consumer loop does not log a split, so an error that then passes would go unnoticed.
fn log_event_error(ApplyError { reason, trace_id, .. }: &ApplyError, records: usize) {
    tracing::warn!(error = %reason, trace_id, records, "failed to apply the batch; isolating the event");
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
