//! Partitions that take no writes while others do: one of them must not hold up the rest.

use std::{collections::HashMap, time::Duration};

use rdkafka::producer::Producer as _;
use tokio::time::Instant;

use super::{Producer, TopicPartition};

/// So long after others have answered, a partition's first record counts as not answered. Twice as long the next time,
/// so that one that is merely slow gets through.
const PATIENCE: Duration = Duration::from_secs(1);

/// Nor does it before it has taken so many times as long as the others: where the machine is busy, or the broker, all
/// are slow.
pub(super) const SLOWER: u32 = 5;

const MOST_PATIENCE: Duration = Duration::from_secs(4);

/// A partition is left alone for so many times the patience that was lost on it.
const LEFT_ALONE: u32 = 10;

/// A partition is left alone for so long without being tried where the broker says that it has no leader; and it has
/// so long to say so.
const LEADERLESS: Duration = Duration::from_secs(2);

/// What a producer has found to be of no use for a while, for the next one to [avoid](Producer::avoid).
#[derive(Debug, Clone, Default)]
pub struct Avoided {
    silent: Vec<Silence>,
}

/// A partition that took no writes.
#[derive(Debug, Clone)]
pub(super) struct Silence {
    topic: String,
    partition: usize,
    why: &'static str,
    until: Instant,
    patience: Duration,
}

impl Producer {
    /// The partitions that have recently refused writes.
    #[must_use]
    pub fn avoided(&self) -> Avoided {
        Avoided { silent: self.silent.clone() }
    }

    /// Leaves alone for a while what the producer that found it would have.
    pub fn avoid(&mut self, avoided: Avoided) {
        self.silent = avoided.silent;
    }

    /// Leaves those of `places` alone for longer whose time is over and that have no leader: to try one costs the whole
    /// batch the patience for it.
    pub(super) async fn extend_leaderless_backoff(&mut self, places: &[Option<TopicPartition>]) {
        let now = Instant::now();
        let over = |place: &TopicPartition| {
            self.silence(*place).is_some_and(|known| self.silent[known].until <= now)
        };
        if !places.iter().flatten().any(over) {
            return;
        }
        let client = self.client.clone();
        let asked = tokio::task::spawn_blocking(move || {
            let metadata = client.client().fetch_metadata(None, LEADERLESS).ok()?;
            let partitions = metadata.topics().iter().flat_map(|topic| {
                topic.partitions().iter().map(|partition| (topic.name().to_owned(), partition))
            });
            let without = partitions.filter(|(_, partition)| partition.leader() < 0);
            Some(without.map(|(topic, partition)| (topic, partition.id())).collect::<Vec<_>>())
        });
        // Who does not say so is tried.
        let leaderless = asked.await.ok().flatten().unwrap_or_default();
        for silence in self.silent.iter_mut().filter(|silence| silence.until <= now) {
            let is = |(topic, partition): &(String, i32)| {
                *topic == silence.topic && usize::try_from(*partition) == Ok(silence.partition)
            };
            if leaderless.iter().any(is) {
                silence.until = Instant::now() + LEADERLESS;
            }
        }
    }

    /// To which partitions nothing is to be sent now, by topic, and why.
    pub(super) fn away(&self, now: Instant) -> HashMap<(&str, usize), &'static str> {
        let away = self.silent.iter().filter(|silence| silence.until > now);
        away.map(|silence| ((silence.topic.as_str(), silence.partition), silence.why)).collect()
    }

    /// For how long the partitions of `places` are waited for once others have answered, and whether all of them were
    /// silent before, so that none need answer.
    pub(super) fn patience(&self, places: impl Iterator<Item = TopicPartition>) -> (Duration, bool) {
        let (mut patience, mut all) = (PATIENCE, true);
        for place in places {
            match self.silence(place) {
                Some(known) => patience = patience.max(longer(self.silent[known].patience)),
                None => all = false,
            }
        }
        (patience, all)
    }

    pub(super) fn fell_silent(&mut self, place: TopicPartition, why: &'static str) {
        let known = self.silence(place);
        let patience = known.map_or(PATIENCE, |known| longer(self.silent[known].patience));
        let until = Instant::now() + patience * LEFT_ALONE;
        let Some(topic) = self.topics.name(place).map(str::to_owned) else { return };
        tracing::warn!(
            topic,
            partition = place.partition,
            why,
            "a partition is not accepting writes; publishing to other partitions continues"
        );
        let silence = Silence { topic, partition: place.partition, why, until, patience };
        match known {
            Some(known) => self.silent[known] = silence,
            None => self.silent.push(silence),
        }
    }

    pub(super) fn answered(&mut self, place: TopicPartition) {
        if let Some(known) = self.silence(place) {
            self.silent.swap_remove(known);
        }
    }

    fn silence(&self, place: TopicPartition) -> Option<usize> {
        if self.silent.is_empty() {
            return None;
        }
        let topic = self.topics.name(place)?;
        self.silent.iter().position(|known| known.partition == place.partition && known.topic == topic)
    }
}

fn longer(patience: Duration) -> Duration {
    (patience * 2).min(MOST_PATIENCE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EmbeddedBroker, KafkaOptions};

    #[tokio::test]
    async fn a_partition_without_a_leader_is_not_tried_when_its_time_is_over() {
        let broker = EmbeddedBroker::start(&[("t".to_owned(), 6)]).unwrap();
        broker.set_leader("t", 2, false).unwrap();
        let options = KafkaOptions::new(broker.brokers());
        let mut producer = Producer::connect(&options, "test", Duration::from_secs(20)).await.unwrap();
        let over = |partition| Silence {
            topic: "t".to_owned(),
            partition,
            why: "no answer",
            until: Instant::now(),
            patience: PATIENCE,
        };
        producer.silent = vec![over(1), over(2)];
        let keys: Vec<String> = (0..40).map(|key| key.to_string()).collect();
        let places = producer.topics.places(keys.iter().map(|key| ("t", key.as_bytes())));
        producer.extend_leaderless_backoff(&places).await;
        assert_eq!(producer.away(Instant::now()).into_keys().collect::<Vec<_>>(), [("t", 2)]);
        producer.retire().await;
    }
}
