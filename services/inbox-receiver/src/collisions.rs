//! Notices that different events have the same id, as the serial ids of two tables do. The inbox takes the later event
//! for a duplicate, so nothing else shows that loss.

use std::{
    collections::{BTreeSet, HashMap},
    convert::Infallible,
    future::pending,
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use events::{Place, header};
use inbox::id_in;
use messaging::{group::Group, reader::RangeReader};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::settings::Settings;

/// The newest records to compare, over all partitions.
const SAMPLE_RECORDS: i64 = 20_000;
const TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_mins(10);

/// A new consumer name or another header would make the stored ids useless, and apply old events again.
pub(crate) const FIX: &str = "keep id_header and the consumer's name; give each table a range of its own, as with \
    `alter sequence NAME restart with 1000000000000`; then write the skipped events again, with new ids";
pub(crate) const SERIAL_WARNING: &str =
    "several topics have serial ids, which is safe only with one sequence or with separate ranges";

pub(crate) enum Ids {
    Distinct,
    /// No collision is known, but several topics have integers as ids.
    Serial,
    /// Describes one collision.
    Colliding(String),
}

struct Seen {
    place: Place,
    /// A hash of the key and the value, which all duplicates of an event share.
    content: u64,
}

/// Compares the ids of each partition's newest records.
pub(crate) async fn find(settings: &Settings) -> anyhow::Result<Ids> {
    timeout(TIMEOUT, compare(settings)).await?
}

async fn compare(settings: &Settings) -> anyhow::Result<Ids> {
    let Settings { kafka, id_header, topics, .. } = settings;
    let group = Group::new(kafka, &settings.consumer)?;
    let ends = group.ends(topics).await?;
    let share = (SAMPLE_RECORDS / ends.iter().count().max(1) as i64).max(1);
    let from = group.starts(topics).await?.zip(&ends, |start, end| start.max(end - share));

    let hasher = RandomState::new();
    let mut seen = HashMap::<Uuid, Seen>::new();
    let mut serial_topics = BTreeSet::new();
    for topic in topics {
        let mut reader = RangeReader::new(kafka, topic, &from, &ends);
        while let Some(records) = reader.next_batch().await? {
            for record in records {
                let Some(id) = id_in(id_header, |name| record.header(name)) else { continue };
                let Some(Ok(number)) = record.header(id_header).map(str::parse::<i64>) else { continue };
                serial_topics.insert(topic);

                let content = hasher.hash_one((&record.key, &record.payload));
                let first = seen.entry(id).or_insert_with(|| Seen { place: record.place(), content });
                if first.content != content {
                    return Ok(Ids::Colliding(format!(
                        "the different events at {} and {} have the id {number}, so one of them is skipped",
                        first.place,
                        record.place()
                    )));
                }
            }
        }
    }
    Ok(if serial_topics.len() > 1 { Ids::Serial } else { Ids::Distinct })
}

/// Logs collisions for as long as they are among the newest records.
pub(crate) async fn log(settings: &Settings) -> Infallible {
    // Brew's own event ids are UUIDs.
    if settings.id_header == header::EVENT_ID {
        pending::<Infallible>().await;
    }

    let mut pause = FIRST_PAUSE;
    let mut has_warned = false;
    loop {
        match find(settings).await {
            Ok(Ids::Colliding(found)) => tracing::error!("{found}; fix: {FIX}"),
            Ok(Ids::Serial) if !has_warned => {
                tracing::warn!("{SERIAL_WARNING}");
                has_warned = true;
            }
            Ok(_) => {}
            Err(error) => tracing::debug!("failed to compare the ids: {error:#}"),
        }
        sleep(pause).await;
        pause = (2 * pause).min(MAX_PAUSE);
    }
}
