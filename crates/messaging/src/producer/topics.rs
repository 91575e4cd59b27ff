//! A producer's topic metadata, each partition's client, and the time of its last ack.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use rdkafka::metadata::Metadata;
use tokio::time::Instant;

use super::{Ack, Client, Record, client::ClientId, pool::Demand};
use crate::{Partitioner, survey::TopicPartition};

/// The producer sends its first record to a partition alone, and waits for the ack. It does so again if it has had no
/// ack from the partition for this long. The reason is that the broker forgets an idle producer after
/// `producer.id.expiration.ms` (one day by default). The broker then accepts any sequence number from that producer.
const WARM_FOR: Duration = Duration::from_secs(3600);
/// An older ack may come from a topic that was deleted since, and a failed probe would keep the pool from growing.
const IN_USE_FOR: Duration = Duration::from_secs(30);

type BrokerId = i32;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Connection {
    /// The leader at the last metadata fetch. librdkafka follows later changes by itself.
    pub(super) broker: BrokerId,
    /// An index into the phase's clients.
    pub(super) client: usize,
}

/// A partition of a topic, and the way to it. The value is valid for one phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    topic: usize,
    pub(super) partition: usize,
    pub(super) connection: Connection,
    client_id: ClientId,
}

impl Target {
    /// Whether `ack` came from this partition.
    pub(super) fn matches_ack(self, ack: Ack) -> bool {
        usize::try_from(ack.partition) == Ok(self.partition)
    }
}

#[derive(Default)]
pub(super) struct Topics {
    pub(super) partitioner: Partitioner,
    indexes: HashMap<String, usize>,
    topics: Vec<Topic>,
    brokers: usize,
    /// How many of each broker's partitions have a rank.
    used_partitions: HashMap<BrokerId, usize>,
}

#[derive(Default)]
struct Topic {
    exists: bool,
    partitions: Vec<Partition>,
}

#[derive(Clone, Default)]
struct Partition {
    leader: BrokerId,
    /// The number of in-sync replicas, or `None` if all are in sync.
    shrunken_isr: Option<usize>,
    /// Numbers a leader's partitions in the order of their first use, which spreads them evenly over the clients.
    rank: Option<usize>,
    last_ack: Option<LastAck>,
}

#[derive(Clone, Copy)]
struct LastAck {
    client_id: ClientId,
    at: Instant,
}

impl Topics {
    pub(super) fn new(partitioner: Partitioner) -> Self {
        Self { partitioner, ..Self::default() }
    }

    /// `metadata` must list every topic.
    pub(super) fn update(&mut self, metadata: &Metadata) {
        self.brokers = metadata.brokers().len();
        for topic in &mut self.topics {
            topic.exists = false;
        }

        for found in metadata.topics().iter().filter(|topic| topic.error().is_none()) {
            let index = *self.indexes.entry(found.name().to_owned()).or_insert_with(|| {
                self.topics.push(Topic::default());
                self.topics.len() - 1
            });
            let topic = &mut self.topics[index];
            topic.exists = !found.partitions().is_empty();
            topic.partitions.resize(found.partitions().len(), Partition::default());

            for listed in found.partitions() {
                let Some(known) = topic.partitions.get_mut(listed.id() as usize) else { continue };
                known.shrunken_isr =
                    Some(listed.isr().len()).filter(|count| *count < listed.replicas().len());
                if known.leader != listed.leader() {
                    known.leader = listed.leader();
                    known.rank = None;
                }
            }
        }
    }

    pub(super) fn partitions(&self, name: &str) -> Option<usize> {
        self.index_of(name).map(|index| self.topics[index].partitions.len())
    }

    pub(super) fn name(&self, target: Target) -> Option<&str> {
        self.indexes.iter().find(|(_, index)| **index == target.topic).map(|(name, _)| name.as_str())
    }

    /// The partitions of `topic` that have no more in-sync replicas than `partition`. The set is empty if the
    /// metadata still shows all replicas of `partition` in sync.
    pub(super) fn as_short_of_replicas(&self, topic: &str, partition: usize) -> BTreeSet<usize> {
        let all = self.index_of(topic).map_or(&[][..], |index| &self.topics[index].partitions);
        let Some(too_few) = all.get(partition).and_then(|one| one.shrunken_isr) else {
            return BTreeSet::new();
        };
        (0..all.len())
            .filter(|other| all[*other].shrunken_isr.is_some_and(|count| count <= too_few))
            .collect()
    }

    fn index_of(&self, name: &str) -> Option<usize> {
        self.indexes.get(name).copied().filter(|index| self.topics[*index].exists)
    }

    /// Computes the partition and the client of each record. An entry is `None` if its topic is unknown.
    pub(super) fn locate(&mut self, records: &[Record<'_>], clients: &[&Client]) -> Vec<Option<Target>> {
        let mut targets = Vec::with_capacity(records.len());
        for same_topic in records.chunk_by(|one, next| one.topic == next.topic) {
            let topic = self.index_of(same_topic[0].topic);
            targets.extend(same_topic.iter().map(|record| Some(self.target_of(record, topic?, clients))));
        }
        targets
    }

    fn target_of(&mut self, record: &Record<'_>, topic: usize, clients: &[&Client]) -> Target {
        let partitions = &mut self.topics[topic].partitions;
        let chosen =
            record.headers.exact.and_then(|exact| exact.partition).filter(|one| *one < partitions.len());
        let partition = chosen.unwrap_or_else(|| self.partitioner.partition_of(record.key, partitions.len()));

        let Partition { leader, rank, .. } = &mut partitions[partition];
        let rank = *rank.get_or_insert_with(|| {
            let used = self.used_partitions.entry(*leader).or_default();
            *used += 1;
            *used - 1
        });
        let client = rank % clients.len();
        Target {
            topic,
            partition,
            connection: Connection { broker: *leader, client },
            client_id: clients[client].id,
        }
    }

    /// Asks for one client for each partition in use on the busiest broker. They must reach each leader that has
    /// recently acknowledged a record, because a small batch uses only some of them.
    pub(super) fn demand(&self, now: Instant) -> Demand {
        let mut probes = BTreeMap::new();
        for (name, index) in &self.indexes {
            for (number, partition) in self.topics[*index].partitions.iter().enumerate() {
                if partition.last_ack.is_some_and(|last| now.duration_since(last.at) < IN_USE_FOR) {
                    let probe = || TopicPartition { topic: name.clone(), partition: number as i32 };
                    probes.entry(partition.leader).or_insert_with(probe);
                }
            }
        }

        Demand {
            clients: self.used_partitions.values().copied().max().unwrap_or_default(),
            brokers: self.brokers,
            probes: probes.into_values().collect(),
        }
    }

    /// Each client has its own producer id, so another client's ack does not count.
    pub(super) fn is_warm(&self, target: Target, now: Instant) -> bool {
        let last_ack = self.topics[target.topic].partitions[target.partition].last_ack;
        last_ack
            .is_some_and(|last| last.client_id == target.client_id && now.duration_since(last.at) < WARM_FOR)
    }

    pub(super) fn mark_warm(&mut self, target: Target, now: Instant) {
        self.topics[target.topic].partitions[target.partition].last_ack =
            Some(LastAck { client_id: target.client_id, at: now });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_clients_probe_every_leader_with_a_recent_ack() {
        let start = Instant::now();
        let acked = |leader, seconds| Partition {
            leader,
            last_ack: Some(LastAck { client_id: ClientId(0), at: start + Duration::from_secs(seconds) }),
            ..Partition::default()
        };
        let unused = Partition { leader: 4, ..Partition::default() };
        let partitions = vec![acked(1, 60), acked(1, 60), acked(2, 45), acked(3, 0), unused];
        let topics = Topics {
            indexes: [("orders".to_owned(), 0)].into(),
            topics: vec![Topic { exists: true, partitions }],
            ..Topics::default()
        };

        let probes = topics.demand(start + Duration::from_secs(60)).probes;
        assert_eq!(Vec::from_iter(probes.iter().map(|probe| probe.partition)), [0, 2]);
    }
}
