//! Finds each event's Kafka records. It reads only the partitions that the event's key has had, and only the offsets
//! near the time at which the row was published.

use std::ops::Range;

use events::header;
use messaging::{KafkaOptions, Offsets, group::Group, reader::RangeReader};

use super::{Event, Search};
use crate::{Result, stored_kafka::partitions_of_key};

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
            for record in batch {
                let ids =
                    record.outbox_id().zip(record.header(header::EVENT_ID).and_then(|id| id.parse().ok()));
                if let Some(event) =
                    search.events.iter_mut().find(|event| ids == Some((event.outbox_id, event.event_id)))
                {
                    event.records.push(record.place().to_string());
                }
            }
        }
        let (first, last) = (offsets.start, offsets.end - 1);
        search.searched.push(format!("{topic}: partition {partition}, offsets {first} to {last}"));
    }
    Ok(())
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
