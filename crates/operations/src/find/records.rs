//! Finds each event's Kafka records. It reads only the partitions that the event's key has had, and only the offsets
//! near the time at which the row was published. There it also finds the other payloads of the event's id.

use std::ops::Range;

use events::header;
use messaging::{KafkaOptions, Offsets, Received, group::Group, reader::RangeReader};
use uuid::Uuid;

use super::{Conflict, Event, Search, conflicts};
use crate::{Result, stored_kafka::partitions_of_key, timestamp, value_digest::ValueDigest};

/// The search asks Kafka for the offset at the row's publish time. It then reads this many offsets on each side of that
/// offset.
const SEARCH_RADIUS: i64 = 10_000;

struct Window {
    topic: String,
    partition: i32,
    offsets: Range<i64>,
}

pub(super) async fn add(kafka: &KafkaOptions, search: &mut Search) -> Result<()> {
    for Window { topic, partition, offsets } in windows(kafka, &search.events).await? {
        let only_at = |offset| Offsets::from_iter([(topic.as_str(), partition, offset)]);
        let mut reader = RangeReader::new(kafka, &topic, &only_at(offsets.start), &only_at(offsets.end));
        while let Some(batch) = reader.next_batch().await? {
            batch.iter().for_each(|record| add_record(record, &mut search.events));
        }
        let (first, last) = (offsets.start, offsets.end - 1);
        search.searched.push(format!("{topic}: partition {partition}, offsets {first} to {last}"));
    }
    Ok(())
}

fn add_record(record: &Received, events: &mut [Event]) {
    let event_id = record.header(header::EVENT_ID).and_then(|id| id.parse::<Uuid>().ok());
    let Some((event_id, outbox_id)) = event_id.zip(record.outbox_id()) else { return };

    for event in events.iter_mut().filter(|event| event.event_id == event_id) {
        let position = record.place().to_string();
        if event.outbox_id == outbox_id {
            event.records.push(position.clone());
        }
        let other = Conflict {
            outbox_id,
            record: Some(position),
            digest: ValueDigest::of_record(&record.payload),
            created: record.header(header::CREATED_AT).and_then(|time| timestamp::parse(time).ok()),
        };
        conflicts::add(event, other);
    }
}

/// Returns the offset ranges in which to search for `events`. The ranges are sorted and do not overlap.
async fn windows(kafka: &KafkaOptions, events: &[Event]) -> Result<Vec<Window>> {
    let (client, mut windows) = (Group::new(kafka, "brew-reader")?, Vec::new());
    for Event { topic, aggregate_id, unix_ms, layout, .. } in
        events.iter().filter(|one| events::topic::is_name(&one.topic))
    {
        let topics = std::slice::from_ref(topic);
        let (starts, published, ends) =
            tokio::try_join!(client.starts(topics), client.at_time(topics, *unix_ms), client.ends(topics))?;
        for partition in partitions_of_key(aggregate_id, layout.as_ref(), ends.iter().count(), kafka) {
            let partition = partition as i32;
            let [start, published, end] =
                [&starts, &published, &ends].map(|offsets| offsets.get(topic, partition));
            let middle = published.min(end);
            windows.push(Window {
                topic: topic.clone(),
                partition,
                offsets: start.max(middle - SEARCH_RADIUS)..end.min(middle + SEARCH_RADIUS),
            });
        }
    }
    windows.retain(|window| !window.offsets.is_empty());
    windows.sort_by_key(|window| (window.topic.clone(), window.partition, window.offsets.start));
    windows.dedup_by(|next, previous| {
        let overlaps = (&next.topic, next.partition) == (&previous.topic, previous.partition)
            && next.offsets.start <= previous.offsets.end;
        if overlaps {
            previous.offsets.end = previous.offsets.end.max(next.offsets.end);
        }
        overlaps
    });
    Ok(windows)
}
