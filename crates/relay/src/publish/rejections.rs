//! Decides whether a rejected row is retried, or parked (set aside for an operator). A broker outage or a network
//! failure does not count as a rejection.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use messaging::{
    producer::{RefusedReason, SendOutcome},
    send_failure::SendFailure,
};
use outbox::PendingRow;
use time::OffsetDateTime;
use tokio::time::Instant;

use crate::options::Options;

/// The shortest and longest delay before a row is retried. A row is retried if its topic is missing or its partition
/// refuses writes. The delay doubles with each attempt.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The producer already backs off from a partition that refuses writes, and the two delays add up. A stopped topic
/// also uses this limit, so that it flows soon after its repair.
const MAX_PARTITION_RETRY_DELAY: Duration = Duration::from_secs(8);

/// How long [`DeferredRejections`] remembers a rejected row.
const REMEMBERED: Duration = Duration::from_secs(10);

/// Rows that the broker rejected while an earlier row of their aggregate was still unsent. Parking such a row at once
/// would block the earlier row too. The next batch therefore skips the rejected row, and parks it once the earlier row
/// is acknowledged.
#[derive(Debug, Default)]
pub(crate) struct DeferredRejections(HashMap<(i64, OffsetDateTime), (String, Instant)>);

impl DeferredRejections {
    /// Finds the `rows` that the broker has already rejected, which must not be sent again. Returns each row's position
    /// and the reason for its rejection.
    pub(crate) fn among(&self, rows: &[PendingRow<'_>]) -> BTreeMap<usize, RefusedReason> {
        if self.0.is_empty() {
            return BTreeMap::new();
        }
        let known = rows.iter().enumerate().filter_map(|(position, row)| {
            let (why, since) = self.0.get(&key(row))?;
            (since.elapsed() < REMEMBERED).then(|| (position, RefusedReason::Rejected(why.clone())))
        });
        known.collect()
    }

    /// Postpones the rejection of a row if an earlier row of its aggregate is still unsent, because parking the row
    /// would block the earlier one too. Removes the postponed rejections from `outcome`. If the broker rejected such a
    /// row as invalid, this remembers the row for the next batch. Returns true if `outcome` reveals an invalid row that
    /// was not already remembered.
    pub(crate) fn defer(&mut self, rows: &[PendingRow<'_>], outcome: &mut SendOutcome) -> bool {
        if outcome.refused.is_empty() {
            return false;
        }
        let refused = std::mem::take(&mut outcome.refused);
        let at =
            refused.iter().filter_map(|(position, _)| Some((rows.get(*position)?.aggregate_id, *position)));
        let mut first: HashMap<&str, usize> = at.rev().collect();
        for (position, (row, ack)) in rows.iter().zip(&outcome.acks).enumerate() {
            if ack.is_none() && first.get(row.aggregate_id).is_some_and(|refused| position < *refused) {
                first.remove(row.aggregate_id);
            }
        }
        self.0.retain(|_, (_, since)| since.elapsed() < REMEMBERED);
        let mut found = false;
        for (position, reason) in refused {
            let Some(row) = rows.get(position) else { continue };
            found |= matches!(reason, RefusedReason::Rejected(_)) && !self.0.contains_key(&key(row));
            if first.get(row.aggregate_id) == Some(&position) {
                self.0.remove(&key(row));
                outcome.refused.push((position, reason));
            } else if let RefusedReason::Rejected(why) = reason {
                self.0.insert(key(row), (why, Instant::now()));
            }
        }
        found
    }
}

/// Each rejected record costs a new producer and, in exactly-once delivery, the whole batch. After a rejection, the
/// next batch therefore leaves out that topic, so that a topic with many bad records does not hold up the others.
#[derive(Default)]
pub(crate) struct YieldingTopic(Option<String>);

impl YieldingTopic {
    pub(crate) fn after(rows: &[PendingRow<'_>], outcome: &SendOutcome) -> Self {
        let rejected = outcome.refused.iter().find(|(_, why)| matches!(why, RefusedReason::Rejected(_)));
        Self(rejected.map(|(position, _)| rows[*position].topic.to_owned()))
    }

    /// The rows to leave pending, by their positions.
    pub(crate) fn among(&self, rows: &[PendingRow<'_>]) -> BTreeMap<usize, RefusedReason> {
        let Some(topic) = self.0.as_ref().filter(|topic| rows.iter().any(|row| row.topic != *topic)) else {
            return BTreeMap::new();
        };
        let positions = (0..rows.len()).filter(|position| rows[*position].topic == topic);
        positions.map(|position| (position, RefusedReason::QueueFull)).collect()
    }
}

fn key(row: &PendingRow<'_>) -> (i64, OffsetDateTime) {
    (row.id, row.created_at)
}

/// The rows to retry later (`waiting`) and the rows to park. Each is identified by its position in the batch, as
/// [`outbox::Settlement`] requires.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Rejections {
    pub(crate) waiting: Vec<(usize, String, Duration)>,
    pub(crate) parked: Vec<(usize, String)>,
}

/// Decides for each rejected row of a batch whether to retry it or park it, and logs the decisions.
pub(crate) fn classify(
    source: &str,
    rows: &[PendingRow<'_>],
    outcome: &SendOutcome,
    denied_topics: &[String],
    options: &Options,
) -> Rejections {
    let mut rejections = Rejections::default();
    for (position, reason) in &outcome.refused {
        let Some(row) = rows.get(*position) else { continue };
        match reason {
            RefusedReason::TooLarge { .. } | RefusedReason::TopicName | RefusedReason::Rejected(_) => {
                // A bridge is a trigger that copies rows from an application's own table into the outbox. If it cannot
                // convert a row, it gives the event an invalid topic and stores the cause in a header.
                let cause = row.headers.get(outbox::bridge::ERROR_HEADER).cloned();
                rejections.parked.push((*position, cause.unwrap_or_else(|| reason.to_string())))
            }
            RefusedReason::UnknownTopic => {
                unknown_topic(*position, row, denied_topics, options, &mut rejections)
            }
            RefusedReason::PartitionAway(_) | RefusedReason::Layout(_) => {
                let delay = retry_delay(row).min(MAX_PARTITION_RETRY_DELAY);
                rejections.waiting.push((*position, reason.to_string(), delay))
            }
            // The producer's queue was full. The row is valid, so it stays pending for the next batch.
            RefusedReason::QueueFull => {}
        }
    }
    crate::metrics::parked(source, rejections.parked.len());
    log(source, rows, &rejections, options.parked_aggregates_wait);
    rejections
}

fn unknown_topic(
    position: usize,
    row: &PendingRow<'_>,
    denied_topics: &[String],
    options: &Options,
    rejections: &mut Rejections,
) {
    let is_denied = denied_topics.iter().any(|topic| topic == row.topic);
    let state = if is_denied { "not authorized by the ACLs" } else { "unknown to the broker" };
    let waits = format!("topic {} is {state}", row.topic);
    // Only the time spent retrying this topic counts towards `unknown_topic_grace_ms`. Count at most `MAX_RETRY_DELAY`
    // per attempt. A longer gap between attempts means that no publisher was running.
    let age = row.blocked.filter(|blocked| blocked.reason == waits).map_or(Duration::ZERO, |blocked| {
        blocked.age.min(MAX_RETRY_DELAY * u32::try_from(blocked.attempts).unwrap_or_default())
    });
    if age >= Duration::from_millis(options.unknown_topic_grace_ms) {
        let reason = format!("topic {} was {state} for {} s", row.topic, age.as_secs());
        rejections.parked.push((position, reason));
    } else {
        rejections.waiting.push((position, waits, retry_delay(row)));
    }
}

/// Returns the delay before `row` is retried. It doubles with each attempt, up to [`MAX_RETRY_DELAY`].
fn retry_delay(row: &PendingRow<'_>) -> Duration {
    let attempts = row.blocked.map_or(0, |blocked| blocked.attempts);
    let doublings = u32::try_from(attempts.clamp(0, 10)).unwrap_or_default();
    (MIN_RETRY_DELAY * 2_u32.pow(doublings)).min(MAX_RETRY_DELAY)
}

fn log(source: &str, rows: &[PendingRow<'_>], rejections: &Rejections, aggregate_waits: bool) {
    // Thousands of rows may be waiting for a retry, so log only the first one and a count of the others.
    if let Some((position, reason, pause)) = rejections.waiting.first()
        && let Some(PendingRow { id, aggregate_id, topic, .. }) = rows.get(*position)
    {
        let others = rejections.waiting.len() - 1;
        tracing::warn!(
            source,
            outbox_id = id,
            aggregate_id,
            topic,
            reason,
            fix = SendFailure::parse(reason).fix(),
            ?pause,
            others,
            "row cannot be sent yet; it will be retried"
        );
    }
    for (position, reason) in &rejections.parked {
        let Some(row) = rows.get(*position) else { continue };
        // The error of a mapping can quote the row's values.
        let is_unmapped = row.headers.contains_key(outbox::bridge::ERROR_HEADER);
        tracing::error!(
            source,
            outbox_id = row.id,
            event_id = %row.event_id,
            aggregate_id = row.aggregate_id,
            reason = if is_unmapped { "the row cannot be mapped" } else { reason.as_str() },
            fix = SendFailure::parse(reason).fix(),
            aggregate_waits,
            "row parked: see `brewctl outbox parked`"
        );
    }
}
