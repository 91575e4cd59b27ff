//! Finds the reasons why a redrive could do harm. An operator can override each of them with a flag.

use std::{
    collections::{BTreeSet, HashMap},
    time::{Duration, SystemTime},
};

use events::{EventId, Place};
use inbox::{Session, watches};
use messaging::{Offsets, reader::RangeReader};

use super::{
    Queue,
    index::{self, Entry, Position},
};
use crate::{
    Result, compaction,
    ranges::{self, whole_topic},
    shop,
    spool::hash,
    verify::inbox::oldest_id_time,
};

/// The default of `inbox.longest_replay_ms`.
const LONGEST_REPLAY: Duration = Duration::from_secs(14 * 24 * 3600);

/// Returns why `entries` must not be redriven: their topic is compacted, and has a newer record of one of their
/// keys.
pub async fn compaction_objection(queue: &Queue, entries: &[Entry]) -> Result<Option<String>> {
    let topics = std::slice::from_ref(&queue.event_topic);
    let Some(objection) = compaction::objection(&queue.kafka, topics).await else { return Ok(None) };
    // If the topic cannot be read, assume that it has newer records.
    Ok(has_newer_record(queue, entries).await.unwrap_or(true).then_some(objection))
}

async fn has_newer_record(queue: &Queue, entries: &[Entry]) -> Result<bool> {
    let newest: HashMap<u64, i64> =
        entries.iter().map(|entry| (entry.identity.key, entry.identity.offset)).collect();
    let mut reader = whole_topic(&queue.kafka, &queue.event_topic).await?;
    while let Some(records) = reader.next_batch().await? {
        for record in records {
            if newest.get(&hash(&record.key)).is_some_and(|offset| *offset < record.first_place().offset) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns why `entries` need `--out-of-order`: the consumer has not held one of their keys, which has a newer
/// record that is not an unresolved dead letter.
pub async fn order_objection(queue: &Queue, entries: &[Entry]) -> Result<Option<String>> {
    let topic = queue.event_topic.as_str();
    let holds = index::holds(Session::new(&queue.client, &queue.consumer), topic).await?;
    // The shop's sagas accept their events in any order.
    let is_shop = shop::CONSUMERS.contains(&(topic, queue.consumer.as_str()));

    // `entries` are in the order of their offsets, so the first one of a key or a partition is its oldest.
    let mut oldest_of_key = HashMap::new();
    let mut oldest_of_partition = HashMap::new();
    for entry in entries {
        let is_safe = is_shop || holds.contains(&entry.first_position());
        if (entry.was_skipped || !is_safe) && !entry.has_key(b"") {
            let one = entry.identity;
            oldest_of_key.entry((one.partition, one.key)).or_insert(one.offset);
            oldest_of_partition.entry(one.partition).or_insert(one.offset);
        }
    }
    if oldest_of_key.is_empty() {
        return Ok(None);
    }

    let retained = ranges::retained(&queue.kafka, topic).await?;
    let mut firsts = Vec::new();
    for (_, partition, end) in retained.end.iter() {
        let Some(oldest) = oldest_of_partition.get(&partition) else { continue };
        firsts.push((topic, partition, oldest.saturating_add(1).clamp(0, end)));
    }
    // A position beyond the end is from before the topic was recreated, so every record is newer.
    for ((partition, _), oldest) in &mut oldest_of_key {
        if *oldest >= retained.end.get(topic, *partition) {
            *oldest = -1;
            firsts.push((topic, *partition, 0));
        }
    }
    let from = Offsets::from_iter(firsts);
    let to = from.zip(&retained.end, |_, end| end);
    if from.zip(&retained.start, i64::max) != from {
        return Ok(Some(format!(
            "Kafka has deleted records of {topic} that may be newer than a dead letter"
        )));
    }

    let unapplied: BTreeSet<Position> =
        entries.iter().chain(&queue.unselected).map(Entry::first_position).collect();
    let mut reader = RangeReader::new(&queue.kafka, topic, &from, &to);
    while let Some(records) = reader.next_batch().await? {
        for record in records {
            let Place { partition, offset, .. } = record.first_place();
            let is_newer =
                oldest_of_key.get(&(partition, hash(&record.key))).is_some_and(|oldest| *oldest < offset);
            if is_newer && !unapplied.contains(&Position { partition, offset }) {
                return Ok(Some(format!(
                    "the key {:.200} has a newer record at {}, so {} would apply its older event out of order",
                    String::from_utf8_lossy(&record.key),
                    record.place(),
                    queue.consumer
                )));
            }
        }
    }
    Ok(None)
}

/// Returns why `entries` need `--even-if-pruned`: a consumer may have applied one of them, and pruned its id since.
pub async fn pruning_objection(queue: &Queue, entries: &[Entry]) -> Result<Option<String>> {
    match age_objection(queue, entries).await? {
        None => skip_objection(queue, entries).await,
        objection => Ok(objection),
    }
}

/// The topic's other consumers keep an id for only [`LONGEST_REPLAY`] longer than Kafka keeps its record.
async fn age_objection(queue: &Queue, entries: &[Entry]) -> Result<Option<String>> {
    // Each redrive gives another producer's record a new time, so only its first offset shows its age.
    let is_undated = |entry: &Entry| entry.created_at.is_none() && entry.was_redriven();
    let mut starts = Offsets::default();
    if entries.iter().any(is_undated) {
        starts = ranges::retained(&queue.kafka, &queue.event_topic).await?.start;
    }

    let is_old = |time: SystemTime| time.elapsed().is_ok_and(|age| age > LONGEST_REPLAY);
    let may_be_pruned = |entry: &&Entry| {
        let has_expired = entry.identity.offset < starts.get(&queue.event_topic, entry.identity.partition);
        is_old(entry.created_at.unwrap_or(entry.written_at)) || is_undated(entry) && has_expired
    };
    Ok(entries.iter().find(may_be_pruned).map(|entry| {
        format!(
            "the event at {} may be over 14 days old, so other consumers of {} apply it again if they have \
             pruned its id",
            entry.position(),
            queue.event_topic
        )
    }))
}

/// The consumer itself may have applied a skipped event without a redrive.
async fn skip_objection(queue: &Queue, entries: &[Entry]) -> Result<Option<String>> {
    if entries.iter().all(|entry| !entry.was_skipped) {
        return Ok(None);
    }

    let session = Session::new(&queue.client, &queue.consumer);
    let oldest_id = oldest_id_time(session).await?;
    let mut missing = Vec::new();
    if watches::find(session).await?.is_some() {
        missing = watches::missing_events(session).await?;
    }
    // This spares a consumer that has skipped its very first event.
    let is_freshly_missing = |entry: &Entry| {
        entry.written_at.elapsed().unwrap_or_default() < watches::YOUNGEST_PRUNED
            && missing.iter().any(|event| entry.event == Some(EventId(event.id)))
    };

    let mut skipped = entries.iter().filter(|entry| entry.was_skipped && !is_freshly_missing(entry));
    Ok(skipped.find(|entry| oldest_id.is_none_or(|oldest| entry.written_at < oldest)).map(|entry| {
        format!(
            "the dead letter at {} is older than the oldest id of {}, which may have applied its event",
            entry.position(),
            queue.consumer
        )
    }))
}
