//! Builds the ranges of offsets that a [`RangeReader`] reads.

use std::{ops::Range, time::Duration};

use events::Place;
use messaging::{KafkaOptions, Offsets, admin, reader::RangeReader};

use crate::Result;

/// The timeout for reading a whole topic, or its offsets.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The records that Kafka has of `topic`.
pub(crate) async fn retained(kafka: &KafkaOptions, topic: &str) -> Result<Range<Offsets>, messaging::Error> {
    let ranges = admin::offsets(kafka, topic, TIMEOUT).await?;
    let starts = (0..).zip(&ranges).map(|(partition, range)| (topic, partition, range.start));
    let ends = (0..).zip(&ranges).map(|(partition, range)| (topic, partition, range.end));
    Ok(starts.collect()..ends.collect())
}

/// The smallest range that contains `places`, which must be in ascending order.
pub fn covering<'a>(places: impl DoubleEndedIterator<Item = &'a Place> + Clone) -> Range<Offsets> {
    // The last offset for a partition replaces the earlier ones.
    let starts = places.clone().rev().map(|place| (place.topic.as_str(), place.partition, place.offset));
    let ends = places.map(|place| (place.topic.as_str(), place.partition, place.offset + 1));
    starts.collect()..ends.collect()
}

pub(crate) async fn whole_topic(kafka: &KafkaOptions, topic: &str) -> Result<RangeReader> {
    let retained = retained(kafka, topic).await?;
    Ok(RangeReader::new(kafka, topic, &retained.start, &retained.end))
}
