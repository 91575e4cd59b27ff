//! Finds the consumers that have dead-lettered all their events so far, and therefore have no row in any inbox.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use messaging::{KafkaOptions, Offsets, dead_letter::DeadLetter, group::Group, reader::RangeReader};

use crate::{Result, timestamp::unix_ms_ago};

/// The dead letters are reported for this long. Only their consumer's inbox shows whether they are resolved.
const NEW_FOR: Duration = Duration::from_secs(3600);
const SHOWN_CHARS: usize = 1000;

/// A consumer that is known only from its dead letters.
#[derive(Default)]
pub struct Newcomer {
    /// The number of new dead letters.
    pub count: i64,
    /// One new dead letter from each topic.
    pub examples: Vec<Example>,
}

/// One dead letter.
#[derive(Clone)]
pub struct Example {
    consumer: String,
    /// The event's topic.
    pub topic: String,
    /// The start of the record's key.
    pub key: String,
    /// The start of the error message.
    pub reason: String,
}

/// The new records of one dead letter topic.
struct Scan {
    count: i64,
    example: Option<Example>,
}

#[derive(Default)]
pub(super) struct Reader {
    /// The key is a dead letter topic. It is read again only when its count changes.
    scans: BTreeMap<String, Scan>,
    only: Option<BTreeSet<String>>,
}

impl Reader {
    /// Searches the dead letter topics `unowned`. `only` limits the search to consumers of these event topics.
    pub(super) async fn read(
        &mut self,
        kafka: &KafkaOptions,
        mut unowned: Vec<String>,
        only: Option<&BTreeSet<String>>,
    ) -> Result<()> {
        unowned.retain(|name| only.is_none_or(|topics| topics.iter().any(|topic| name.starts_with(topic))));
        self.scans.retain(|name, _| unowned.contains(name));
        self.only = only.cloned();
        if unowned.is_empty() {
            return Ok(());
        }

        let client = Group::new(kafka, "brew-reader")?;
        let ends = client.ends(&unowned).await?;
        let first_new = client.at_time(&unowned, unix_ms_ago(NEW_FOR)).await?.zip(&ends, i64::min);
        let counts = ends.zip(&first_new, |end, first| end - first);

        for name in unowned {
            let count: i64 =
                counts.iter().filter(|(topic, ..)| *topic == name).map(|(.., count)| count).sum();
            if count == 0 {
                self.scans.remove(&name);
            } else if self.scans.get(&name).is_none_or(|scan| scan.count != count) {
                let example = read_example(kafka, &name, &first_new, &ends).await?;
                self.scans.insert(name, Scan { count, example });
            }
        }
        Ok(())
    }

    pub(super) fn by_consumer(&self) -> BTreeMap<String, Newcomer> {
        let mut found = BTreeMap::<String, Newcomer>::new();
        for scan in self.scans.values() {
            if let Some(example) = &scan.example
                && self.only.as_ref().is_none_or(|topics| topics.contains(&example.topic))
            {
                let newcomer = found.entry(example.consumer.clone()).or_default();
                newcomer.count += scan.count;
                newcomer.examples.push(example.clone());
            }
        }
        found
    }
}

async fn read_example(
    kafka: &KafkaOptions,
    topic: &str,
    from: &Offsets,
    to: &Offsets,
) -> Result<Option<Example>> {
    let records = RangeReader::new(kafka, topic, from, to).next_batch().await?.unwrap_or_default();
    let letter = records.into_iter().filter_map(DeadLetter::read).find(DeadLetter::names_its_topic);
    Ok(letter.map(|letter| Example {
        key: String::from_utf8_lossy(&letter.received.key).chars().take(SHOWN_CHARS).collect(),
        reason: letter.reason.chars().take(SHOWN_CHARS).collect(),
        topic: letter.origin.topic,
        consumer: letter.consumer,
    }))
}
