//! Writes unresolved dead letters again before Kafka's retention deletes them.
//!
//! The copy has the same bytes, so it keeps the time of the failure. Every release counts only a record's latest dead
//! letter, and two consoles therefore need no lock. `index.rs` recognises a copy whose original was resolved meanwhile.

use std::time::Duration;

use messaging::{KafkaOptions, Offsets, admin::topic_settings, group::Group};

use super::{
    Queue, Subscription, batches,
    expiry::{self, Positions},
    queue::MARKER,
};
use crate::{Error, Result, ranges::TIMEOUT, timestamp::unix_ms_ago};

/// The retention of the topics that Brew creates. It is assumed if the ACLs or the broker hide a topic's settings.
const DEFAULT_RETENTION: Duration = Duration::from_hours(7 * 24);
/// A dead letter is renewed after a third of the retention. The original is then still there when its copy is due, and
/// shows whether an operator has resolved it meanwhile.
const RENEWALS_PER_RETENTION: u32 = 3;
const CHECKS_PER_RETENTION: u32 = 30;
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(5);

/// Renews the dead letters of one subscription.
#[derive(Default)]
pub struct Renewer {
    /// Every record before these offsets is resolved or renewed.
    checked: Offsets,
}

impl Renewer {
    /// Renews the dead letters that are due. Returns the time within which it should be called again.
    pub async fn renew(&mut self, subscription: &Subscription, kafka: &KafkaOptions) -> Result<Duration> {
        let topic = subscription.dead_letter_topic();
        let settings = topic_settings(kafka, &topic, SETTINGS_TIMEOUT).await;
        let retention = settings.map_or(DEFAULT_RETENTION, |settings| settings.time_limit);

        let group = Group::new(kafka, &subscription.consumer)?;
        let topics = std::slice::from_ref(&topic);
        let due_time = unix_ms_ago(retention / RENEWALS_PER_RETENTION);
        let ends = group.ends(topics).await?;
        let due = group.at_time(topics, due_time).await?.zip(&ends, i64::min);
        // A broker that cannot search by time, such as the embedded one, finds no record here. Otherwise all of its
        // dead letters would always be due.
        let oldest = group.at_time(topics, 0).await?;

        if due != self.checked && !oldest.has_reached(&due) {
            renew_due(&mut Queue::open(subscription, kafka).await?, subscription, &due).await?;
        }
        self.checked = due;
        Ok(retention / CHECKS_PER_RETENTION)
    }
}

/// Writes the dead letters before the offsets `due` again, and marks every record that may expire.
async fn renew_due(queue: &mut Queue, subscription: &Subscription, due: &Offsets) -> Result<()> {
    let topic = queue.topic.clone();
    let parked = expiry::parked(&queue.client, subscription).await?;
    let entries = queue.select(|entry| entry.offset < due.get(&topic, entry.partition));
    let mut to_copy = entries.clone();
    to_copy.retain(|entry| !parked.contains(&(entry.partition, entry.offset)));

    // A role that may not store marks must still write the copies, and the other way round.
    let marking = queue.mark_resolved().await;
    let mut safe = parked;
    for batch in Vec::from_iter(batches(&to_copy)) {
        let letters = queue.load(batch).await?;
        safe.extend(letters.iter().map(|letter| (letter.received.partition, letter.received.offset)));
        let outcome = messaging::dead_letter::renew(&queue.kafka, &letters, TIMEOUT).await?;
        if outcome.acks.iter().any(Option::is_none) {
            let why = outcome.why().unwrap_or_default();
            return Err(Error::Unfinished(format!(
                "{why}; check that the Kafka login has Write on that topic"
            )));
        }
    }

    marking?;
    let mut marked = Vec::new();
    for entry in &entries {
        if safe.contains(&(entry.partition, entry.offset)) {
            marked.push((entry.partition, entry.offset..entry.offset + 1));
        }
    }
    if marked.is_empty() {
        return Ok(());
    }
    expiry::mark(&queue.client, &topic, &marked, &Positions::new(), MARKER).await
}
