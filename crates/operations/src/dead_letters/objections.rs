//! Finds the reasons why a redrive could do harm. An operator can override each of them with a flag.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::{Duration, UNIX_EPOCH},
};

use events::EventId;
use inbox::{Session, holds::Rank, watches};
use messaging::{Offsets, group::Group, reader::RangeReader};

use super::{
    Queue,
    index::{self, Entry, Identity, Position},
};
use crate::{
    Result, compaction,
    pruning::{self, LONGEST_REPLAY_DAYS},
    ranges::{self, whole_topic},
    shop,
    spool::hash,
    verify::inbox::oldest_id_time,
};

/// How far a publisher's clock may be behind its database's.
const CLOCK_SKEW: Duration = Duration::from_mins(1);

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
        entries.iter().map(|entry| (entry.identity.key, entry.identity.rank.offset)).collect();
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

    let is_unsafe = |entry: &&Entry| {
        let is_safe = is_shop || holds.contains(&entry.first_position());
        (entry.was_skipped || !is_safe) && !entry.has_key(b"")
    };
    let unsafe_entries = Vec::from_iter(entries.iter().filter(is_unsafe));
    if unsafe_entries.is_empty() {
        return Ok(None);
    }

    let retained = ranges::retained(&queue.kafka, topic).await?;
    let mut oldest_of_key = HashMap::<u64, BTreeMap<i32, Rank>>::new();
    let mut firsts = BTreeMap::new();
    for Entry { identity: Identity { rank, key, .. }, .. } in &unsafe_entries {
        // A position beyond the end is from before the topic was recreated, so every record is newer.
        let is_old = rank.offset >= retained.end.get(topic, rank.partition);
        let offset = if is_old { -1 } else { rank.offset };
        let oldest = oldest_of_key.entry(*key).or_default().entry(rank.partition).or_insert(*rank);
        oldest.offset = oldest.offset.min(offset);
        let first = firsts.entry(rank.partition).or_insert(i64::MAX);
        *first = (offset + 1).clamp(0, *first);
    }
    if firsts.iter().any(|(partition, first)| *first < retained.start.get(topic, *partition)) {
        return Ok(Some(format!(
            "Kafka has deleted records of {topic} that may be newer than a dead letter"
        )));
    }

    let since = starts_of_moved_keys(queue, &unsafe_entries).await?;
    let to = retained.end;
    let from = Offsets::from_iter(to.iter().map(|(_, partition, end)| {
        let own = firsts.get(&partition).copied().unwrap_or(end);
        let moved = since.as_ref().map_or(end, |since| since.get(topic, partition));
        (topic, partition, own.min(moved))
    }));

    let unapplied: BTreeSet<Position> =
        entries.iter().chain(&queue.unselected).map(Entry::first_position).collect();
    let mut reader = RangeReader::new(&queue.kafka, topic, &from, &to);
    while let Some(records) = reader.next_batch().await? {
        for record in records {
            let Some(oldest) = oldest_of_key.get(&hash(&record.key)) else { continue };
            let rank = Rank::new(&record.first_place(), record.partition_count());
            let is_newer = oldest.values().any(|oldest| oldest.precedes(rank));
            if is_newer && !unapplied.contains(&Position { partition: rank.partition, offset: rank.offset }) {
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

/// Where newer records of the keys of `entries` can begin, in any partition. Only an outbox moves keys.
async fn starts_of_moved_keys(queue: &Queue, entries: &[&Entry]) -> Result<Option<Offsets>> {
    let Some(oldest) = entries.iter().filter_map(|entry| entry.created_at).min() else { return Ok(None) };
    let since = oldest.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(CLOCK_SKEW);

    let group = Group::new(&queue.kafka, &queue.consumer)?;
    Ok(Some(group.at_time(std::slice::from_ref(&queue.event_topic), since.as_millis() as i64).await?))
}

/// Returns why `entries` need `--even-if-pruned`: a consumer may have applied one of them, and pruned its id since.
pub async fn pruning_objection(queue: &Queue, entries: &[Entry]) -> Result<Option<String>> {
    match age_objection(queue, entries).await? {
        None => skip_objection(queue, entries).await,
        objection => Ok(objection),
    }
}

/// A redrive also reaches the topic's other consumers.
async fn age_objection(queue: &Queue, entries: &[Entry]) -> Result<Option<String>> {
    // Each redrive gives another producer's record a new time, so only its first offset shows its age.
    let is_undated = |entry: &Entry| entry.created_at.is_none() && entry.was_redriven();
    let mut starts = Offsets::default();
    if entries.iter().any(is_undated) {
        starts = ranges::retained(&queue.kafka, &queue.event_topic).await?.start;
    }

    let horizon = pruning::horizon();
    let may_be_pruned = |entry: &&Entry| {
        let Position { partition, offset } = entry.first_position();
        let has_expired = offset < starts.get(&queue.event_topic, partition);
        entry.created_at.unwrap_or(entry.written_at) < horizon || is_undated(entry) && has_expired
    };
    Ok(entries.iter().find(may_be_pruned).map(|entry| {
        format!(
            "the event at {} may be over {LONGEST_REPLAY_DAYS} days old, so other consumers of {} apply it again if \
             they have pruned its id",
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
