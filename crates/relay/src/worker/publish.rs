//! What a worker does with a claim: sends its rows, marks what was acknowledged, sets aside what cannot be sent.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use messaging::{Producer, ProducerFailure, Record, RefusedReason, SendOutcome};
use outbox::{Claim, PendingRow, Settlement};
use runtime::{
    fault::{CrashPoint, crash_if_armed},
    seeded::{Bug, seeded},
};
use tokio::time::Instant;

use super::Worker;
use crate::{
    aside::{Aside, set_aside},
    records::{record, rewritten},
    tell,
    turn::{Published, Turn, TurnError},
};

/// How often a topic that a row names in vain is asked for again.
const TOPIC_REFRESH: Duration = Duration::from_secs(1);

/// After a request was refused for a record that could not be told from its neighbours, records go one by one for so
/// long.
const SEARCH: Duration = Duration::from_secs(10);

impl Worker {
    pub(super) async fn publish(
        &mut self,
        claim: Claim<'_>,
        mut producer: Producer,
    ) -> Result<Turn, TurnError> {
        if claim.is_empty() {
            self.producer = Some(producer);
            let turn = match (claim.moves_others(), claim.is_idle()) {
                (true, _) => Turn::Moved { rows: 0 },
                (false, true) => Turn::Idle,
                (false, false) => Turn::Elsewhere,
            };
            claim.settle(Settlement::default()).await?;
            return Ok(turn);
        }
        let mut rows = claim.rows()?;
        let mut positions: Vec<usize> = (0..rows.len()).collect();
        if seeded(Bug::SendsBackwards) {
            positions.reverse();
            rows.reverse();
        }
        let rewritten = rewritten(&rows);
        let mut records: Vec<Record<'_>> = rows.iter().map(record).collect();
        records.extend(rows.iter().zip(&rewritten).map(|(row, payload)| Record { payload, ..record(row) }));
        if seeded(Bug::MarksUnsent) {
            records.truncate(rows.len() / 2);
        }
        producer.send_one_by_one(self.searches());
        let deadline = Instant::now() + Duration::from_millis(self.deadline_ms);
        let began = SystemTime::now();
        let batch = (self.refusals.among(&rows), records, positions.as_slice());
        let (mut outcome, progress) = self.send(&mut producer, &claim, batch, deadline).await?;
        let found = self.refusals.hold_back(&rows, &mut outcome);

        let mut acknowledged = self.acknowledged(&positions, &rows, &outcome);
        if seeded(Bug::MarksUnsent) {
            acknowledged.clone_from(&positions);
        }
        fail::fail_point!("relay-all-acked", |_| std::process::abort());
        crash_if_armed(CrashPoint::AfterAckBeforeMark, || {
            format!("{} record(s) are in Kafka, no row is marked", acknowledged.len())
        });
        self.teller.sent(&rows, &outcome, began);
        let Aside { waiting, parked } = set_aside(&self.source.name, &rows, &outcome, &self.options);
        tell::parked(&self.source.name, parked.len());
        let moved = acknowledged.len() + waiting.len() + parked.len();
        let settlement = Settlement {
            acknowledged: &acknowledged,
            waiting: &waiting,
            parked: &parked,
            pass_parked: !self.options.parked_aggregates_wait,
            progress,
        };
        let moves_others = claim.moves_others();
        let marked = claim.settle(settlement).await;
        self.after(producer, &outcome, found).await;
        let marked = marked?;
        fail::fail_point!("relay-committed", |_| std::process::abort());
        if marked < acknowledged.len() as u64 {
            tracing::warn!(
                marked,
                acknowledged = acknowledged.len(),
                "rows were already marked by another session"
            );
        }
        match outcome.failure {
            // The bad record is known, and the rest can go on at once.
            Some(ProducerFailure::BadRecord(_)) if found => Ok(Turn::Moved { rows: acknowledged.len() }),
            Some(failure) => Err(TurnError::Send { acknowledged: acknowledged.len(), failure }),
            None if moved == 0 && !moves_others => Ok(Turn::Held),
            None => Ok(Turn::Moved { rows: acknowledged.len() }),
        }
    }

    /// Sends; in a lane, as a transaction, which is committed or counts for nothing.
    async fn send(
        &self,
        producer: &mut Producer,
        claim: &Claim<'_>,
        (refused, records, positions): (BTreeMap<usize, RefusedReason>, Vec<Record<'_>>, &[usize]),
        deadline: Instant,
    ) -> Result<(SendOutcome, Option<(i16, i64)>), TurnError> {
        let Some(lane) = &self.lane else {
            return Ok((producer.send_but(refused, records, deadline).await, None));
        };
        producer.begin().await?;
        let mut outcome = producer.send_but(refused, records, deadline).await;
        let acks = positions.iter().zip(&outcome.acks);
        let acknowledged: Vec<usize> =
            acks.filter(|(_, ack)| ack.is_some()).map(|(position, _)| *position).collect();
        let sent = claim.sent(&acknowledged)?;
        let progress = lane.decide(producer, sent, &mut outcome, deadline).await;
        Ok((outcome, progress))
    }

    /// Positions in the claim of the rows that the broker has.
    fn acknowledged(
        &self,
        positions: &[usize],
        rows: &[PendingRow<'_>],
        outcome: &SendOutcome,
    ) -> Vec<usize> {
        let mut acknowledged = Vec::with_capacity(rows.len());
        for ((position, row), ack) in positions.iter().zip(rows).zip(&outcome.acks) {
            let Some(ack) = *ack else { continue };
            acknowledged.push(*position);
            if let Some(observer) = &self.observer {
                let (aggregate_id, topic) = (row.aggregate_id, row.topic);
                observer(&Published { outbox_id: row.id, aggregate_id, topic, ack });
            }
        }
        acknowledged
    }

    /// Keeps or retires the producer, and fits batch and deadline to how the broker does. `found`: which record is bad.
    async fn after(&mut self, mut producer: Producer, outcome: &SendOutcome, found: bool) {
        let Some(failure) = &outcome.failure else {
            self.batch = (self.batch * 2).min(self.options.batch_size);
            self.deadline_ms = self.options.send_deadline_ms;
            let timeout = self.options.connect_timeout();
            ask_for_unknown(&mut producer, outcome, &mut self.topics_asked, timeout).await;
            self.producer = Some(producer);
            return;
        };
        self.avoided = producer.avoided();
        producer.retire().await;
        match failure {
            ProducerFailure::Deadline => {
                self.batch = (self.batch / 2).max(1);
                self.deadline_ms = (self.deadline_ms * 2).min(self.options.send_deadline_cap_ms);
            }
            ProducerFailure::BadRecord(_) => self.search = (!found).then(|| Instant::now() + SEARCH),
            ProducerFailure::Silent
            | ProducerFailure::Transient(_)
            | ProducerFailure::Topic(_)
            | ProducerFailure::Unauthorized(_)
            | ProducerFailure::Fatal(_)
            | ProducerFailure::PartitionsChanged => {}
        }
    }
}

/// Asks the broker again for its topics where one was not known, now and then.
pub(crate) async fn ask_for_unknown(
    producer: &mut Producer,
    outcome: &SendOutcome,
    asked: &mut Instant,
    timeout: Duration,
) {
    let unknown = outcome.refused.iter().any(|(_, why)| *why == RefusedReason::UnknownTopic);
    if !unknown || asked.elapsed() < TOPIC_REFRESH {
        return;
    }
    *asked = Instant::now();
    if let Err(error) = producer.refresh_topics(timeout).await {
        tracing::warn!(%error, "failed to refresh topic metadata");
    }
}
