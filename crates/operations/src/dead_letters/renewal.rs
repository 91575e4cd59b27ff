//! Writes unresolved dead letters again before Kafka's retention deletes them.
//!
//! The copy has the same bytes, so it keeps the time of the failure. Every release counts only a record's latest dead
//! letter, and two consoles therefore need no lock. `index.rs` recognises a copy whose original was resolved meanwhile.

use std::time::{Duration, UNIX_EPOCH};

use messaging::{Group, KafkaOptions, Offsets, internal::topic_settings};

use super::{Queue, Subscription};
use crate::Result;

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
        let due_time =
            UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(retention / RENEWALS_PER_RETENTION);
        let ends = group.ends(topics).await?;
        let due = group.at_time(topics, due_time.as_millis() as i64).await?.zip(&ends, i64::min);
        // A broker that cannot search by time, such as the embedded one, finds no record here. Otherwise all of its
        // dead letters would always be due.
        let oldest = group.at_time(topics, 0).await?;

        if due != self.checked && !oldest.has_reached(&due) {
            Queue::open(subscription, kafka).await?.renew(subscription, &due).await?;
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
        let mut copies = Vec::new();
        for letter in &letters {
            if let Some(loaded) = queue.loaded.get(&letter.received.place()) {
                copies.push((letter, &loaded.omissions));
                safe.insert((letter.received.partition, letter.received.offset));
            }
        }
        let outcome = renew(&queue.kafka, &copies, TIMEOUT).await?;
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
