//! Rows that cannot be sent: which of them wait for another try, and which are parked until a person decides. Only a
//! row's own fault counts; whatever ails the broker or the network leaves it as it is.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use messaging::{RefusedReason, SendOutcome};
use outbox::PendingRow;
use tokio::time::Instant;

use crate::options::Options;

/// Shortest and longest pause before a row is tried again whose topic is not there, or whose partition takes no writes.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// For so long it is remembered what the broker has refused.
const REMEMBERED: Duration = Duration::from_secs(10);

/// Rows that the broker has refused while an earlier one of their aggregate was not in Kafka yet. Set aside then, such
/// a row would have the earlier one wait behind it. So it is left out of the next batch, and set aside after the
/// earlier one is sent.
#[derive(Debug, Default)]
pub(crate) struct Refusals(HashMap<i64, (String, Instant)>);

impl Refusals {
    /// What of `rows` is not to be sent, by its position.
    pub(crate) fn among(&self, rows: &[PendingRow<'_>]) -> BTreeMap<usize, RefusedReason> {
        if self.0.is_empty() {
            return BTreeMap::new();
        }
        let known = rows.iter().enumerate().filter_map(|(position, row)| {
            let (why, since) = self.0.get(&row.id)?;
            (since.elapsed() < REMEMBERED).then(|| (position, RefusedReason::Rejected(why.clone())))
        });
        known.collect()
    }

    /// Takes those refusals out of `outcome` whose rows have an earlier one of their aggregate before them that was not
    /// acknowledged. Returns whether the broker has refused one that was not known.
    pub(crate) fn hold_back(&mut self, rows: &[PendingRow<'_>], outcome: &mut SendOutcome) -> bool {
        if outcome.refused.is_empty() {
            return false;
        }
        let refused = std::mem::take(&mut outcome.refused);
        let at =
            refused.iter().filter_map(|(position, _)| Some((rows.get(*position)?.aggregate_id, *position)));
        let mut first: HashMap<&str, usize> = at.collect();
        for (position, (row, ack)) in rows.iter().zip(&outcome.acks).enumerate() {
            if ack.is_none() && first.get(row.aggregate_id).is_some_and(|refused| position < *refused) {
                first.remove(row.aggregate_id);
            }
        }
        self.0.retain(|_, (_, since)| since.elapsed() < REMEMBERED);
        let mut found = false;
        for (position, reason) in refused {
            let Some(row) = rows.get(position) else { continue };
            found |= matches!(reason, RefusedReason::Rejected(_)) && !self.0.contains_key(&row.id);
            if first.contains_key(row.aggregate_id) {
                self.0.remove(&row.id);
                outcome.refused.push((position, reason));
            } else if let RefusedReason::Rejected(why) = reason {
                self.0.insert(row.id, (why, Instant::now()));
            }
        }
        found
    }
}

/// Positions with reasons.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Aside {
    pub(crate) waiting: Vec<(usize, String, Duration)>,
    pub(crate) parked: Vec<(usize, String)>,
}

/// Sorts out what the broker or the client has refused, and says so in the log.
pub(crate) fn set_aside(
    source: &str,
    rows: &[PendingRow<'_>],
    outcome: &SendOutcome,
    options: &Options,
) -> Aside {
    let mut aside = Aside::default();
    for (position, reason) in &outcome.refused {
        let Some(row) = rows.get(*position) else { continue };
        match reason {
            RefusedReason::TooLarge { .. } | RefusedReason::TopicName | RefusedReason::Rejected(_) => {
                aside.parked.push((*position, reason.to_string()))
            }
            RefusedReason::UnknownTopic => unknown_topic(*position, row, options, &mut aside),
            RefusedReason::PartitionAway(_) => {
                aside.waiting.push((*position, reason.to_string(), pause(row)))
            }
            // Nothing is wrong with the row.
            RefusedReason::QueueFull => {}
        }
    }
    tell(source, rows, &aside, options.parked_aggregates_wait);
    aside
}

fn unknown_topic(position: usize, row: &PendingRow<'_>, options: &Options, aside: &mut Aside) {
    let waits = format!("topic {} is unknown to the broker", row.topic);
    // What it waited for before says nothing of the topic, nor does a time in which nobody has asked.
    let age = row.blocked.filter(|blocked| blocked.reason == waits).map_or(Duration::ZERO, |blocked| {
        blocked.age.min(LONGEST_PAUSE * u32::try_from(blocked.attempts).unwrap_or_default())
    });
    if age >= Duration::from_millis(options.unknown_topic_grace_ms) {
        let reason = format!("topic {} was unknown to the broker for {} s", row.topic, age.as_secs());
        aside.parked.push((position, reason));
    } else {
        aside.waiting.push((position, waits, pause(row)));
    }
}

/// Doubles with each try.
fn pause(row: &PendingRow<'_>) -> Duration {
    let attempts = row.blocked.map_or(0, |blocked| blocked.attempts);
    let doublings = u32::try_from(attempts.clamp(0, 10)).unwrap_or_default();
    (FIRST_PAUSE * 2_u32.pow(doublings)).min(LONGEST_PAUSE)
}

fn tell(source: &str, rows: &[PendingRow<'_>], aside: &Aside, aggregate_waits: bool) {
    // One line for all: where a partition is away, thousands may wait.
    if let Some((position, reason, pause)) = aside.waiting.first()
        && let Some(PendingRow { id, aggregate_id, .. }) = rows.get(*position)
    {
        let others = aside.waiting.len() - 1;
        tracing::warn!(
            source,
            outbox_id = id,
            aggregate_id,
            reason,
            ?pause,
            others,
            "row cannot be sent yet; it will be retried"
        );
    }
    for (position, reason) in &aside.parked {
        let Some(row) = rows.get(*position) else { continue };
        tracing::error!(
            source,
            outbox_id = row.id,
            aggregate_id = row.aggregate_id,
            reason,
            aggregate_waits,
            "row parked: see `brew outbox parked`"
        );
    }
}
