//! A producer's topic metadata, each partition's client, and the time of its last ack.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use rdkafka::metadata::Metadata;
use tokio::time::Instant;

use super::{acks::BrokerId, assignment::Assignment, client::ClientId, pool::Demand};
use crate::{Partitioner, Record, TopicPartition, admin::TopicDescription};

/// The producer sends its first record to a partition alone, and waits for the ack. It does so again if it has had no
/// ack from the partition for this long. The reason is that the broker forgets an idle producer after
/// `producer.id.expiration.ms` (one day by default). The broker then accepts any sequence number from that producer.
const WARM_FOR: Duration = Duration::from_secs(3600);
/// An older ack may come from a topic that was deleted since, and a failed probe would keep the pool from growing.
const IN_USE_FOR: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PartitionId {
    /// An index into [`Topics`].
    pub(super) topic: usize,
    pub(super) number: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Connection {
    /// The last known leader. librdkafka follows a change by itself.
    pub(super) broker: BrokerId,
    /// An index into the phase's clients.
    pub(super) client: usize,
}

/// A partition, and the way to it. The value is valid for one phase.
#[derive(Debug, Clone, Copy)]
pub(super) struct Target {
    pub(super) partition: PartitionId,
    pub(super) connection: Connection,
}

#[derive(Default)]
pub(super) struct Topics {
    pub(super) partitioner: Partitioner,
    indexes: HashMap<String, usize>,
    topics: Vec<Topic>,
    brokers: usize,
    assignment: Assignment,
}

#[derive(Default)]
struct Topic {
    name: String,
    exists: bool,
    partitions: Vec<Partition>,
    /// Every client knows at least this many partitions.
    lowest_count: Option<usize>,
    description: Option<TopicDescription>,
    /// Whether the topic may have been recreated since `description`.
    is_doubted: bool,
}

#[derive(Clone, Default)]
struct Partition {
    leader: BrokerId,
    /// The number of in-sync replicas, or `None` if all are in sync.
    shrunken_isr: Option<usize>,
    /// An index into the producer's clients.
    client: Option<usize>,
    last_ack: Option<LastAck>,
    last_offset: Option<i64>,
}

impl Partition {
    /// The partition then needs a client again, because its present one may be busy at the new leader.
    fn set_leader(&mut self, leader: BrokerId, assignment: &mut Assignment) {
        if leader != self.leader {
            if let Some(client) = self.client.take() {
                assignment.release(client, self.leader);
            }
            self.leader = leader;
        }
    }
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
                self.topics.push(Topic { name: found.name().to_owned(), ..Topic::default() });
                self.topics.len() - 1
            });
            let topic = &mut self.topics[index];
            topic.exists = !found.partitions().is_empty();
            topic.partitions.resize(found.partitions().len(), Partition::default());
            let count = topic.partitions.len();
            topic.lowest_count = Some(topic.lowest_count.map_or(count, |lowest| lowest.min(count)));

            for listed in found.partitions() {
                let Some(known) = topic.partitions.get_mut(listed.id() as usize) else { continue };
                known.shrunken_isr =
                    Some(listed.isr().len()).filter(|count| *count < listed.replicas().len());
                known.set_leader(listed.leader(), &mut self.assignment);
            }
        }
    }

    pub(super) fn partitions(&self, name: &str) -> Option<usize> {
        self.index_of(name).map(|index| self.topics[index].partitions.len())
    }

    /// Whether the partition is newer than the metadata that a client may have.
    pub(super) fn is_added(&self, partition: PartitionId) -> bool {
        self.topics[partition.topic].lowest_count.is_some_and(|lowest| partition.number >= lowest)
    }

    pub(super) fn description(&self, name: &str) -> Option<TopicDescription> {
        self.topics[self.index_of(name)?].description
    }

    /// `None` means that the topic is missing.
    pub(super) fn set_description(&mut self, name: &str, found: Option<TopicDescription>) {
        let Some(index) = self.index_of(name) else { return };
        let topic = &mut self.topics[index];
        if let (Some(new), Some(old)) = (found, topic.description)
            && new.replaces(old.id, old.partitions)
        {
            // The new partitions accept any first sequence number, so they must be cold.
            topic.partitions.iter_mut().for_each(|partition| partition.last_ack = None);
        }
        topic.exists = found.is_some();
        topic.is_doubted = found.is_none();
        topic.description = found.or(topic.description);
    }

    pub(super) fn is_doubted(&self, name: &str) -> bool {
        self.index_of(name).is_some_and(|index| self.topics[index].is_doubted)
    }

    pub(super) fn doubt_all(&mut self) {
        self.topics.iter_mut().for_each(|topic| topic.is_doubted = true);
    }

    /// Only an offset above an earlier one suggests that the partition is still the same.
    pub(super) fn record_offset(&mut self, partition: PartitionId, offset: i64) {
        let topic = &mut self.topics[partition.topic];
        let previous = topic.partitions[partition.number].last_offset.replace(offset);
        topic.is_doubted |= previous.is_none_or(|previous| offset <= previous);
    }

    pub(super) fn name(&self, partition: PartitionId) -> &str {
        &self.topics[partition.topic].name
    }

    pub(super) fn find(&self, topic: &str, number: usize) -> Option<PartitionId> {
        let topic = self.index_of(topic)?;
        (number < self.topics[topic].partitions.len()).then_some(PartitionId { topic, number })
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

    fn get(&self, partition: PartitionId) -> &Partition {
        &self.topics[partition.topic].partitions[partition.number]
    }

    /// Computes the partition of each record. An entry is `None` if its topic is unknown.
    pub(super) fn locate(&self, records: &[Record<'_>]) -> Vec<Option<PartitionId>> {
        let mut partitions = Vec::with_capacity(records.len());
        for same_topic in records.chunk_by(|one, next| one.topic == next.topic) {
            let topic = self.index_of(same_topic[0].topic);
            partitions.extend(same_topic.iter().map(|record| Some(self.partition_of(record, topic?))));
        }
        partitions
    }

    fn partition_of(&self, record: &Record<'_>, topic: usize) -> PartitionId {
        let count = self.topics[topic].partitions.len();
        let chosen = record.partition.filter(|number| *number < count);
        PartitionId {
            topic,
            number: chosen.unwrap_or_else(|| self.partitioner.partition_of(record.key, count)),
        }
    }

    /// Sets the clients among which [`Self::target`] chooses.
    pub(super) fn set_clients(&mut self, ids: &[ClientId]) {
        if !self.assignment.has_clients(ids) {
            let kept = self.assignment.set_clients(ids);
            for partition in self.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                partition.client.take_if(|client| *client >= kept);
            }
        }
    }

    pub(super) fn target(&mut self, partition: PartitionId) -> Target {
        let partitions = &mut self.topics[partition.topic].partitions;
        let count = partitions.len();
        let Partition { leader, client, .. } = &mut partitions[partition.number];

        let client = *client.get_or_insert_with(|| self.assignment.assign(partition.topic, count, *leader));
        Target { partition, connection: Connection { broker: *leader, client } }
    }

    pub(super) fn target_on_first_client(&self, partition: PartitionId) -> Target {
        Target { partition, connection: Connection { broker: self.get(partition).leader, client: 0 } }
    }

    pub(super) fn partitions_in_use(&self) -> usize {
        self.assignment.partitions_in_use()
    }

    /// Asks for one client for each partition in use on the busiest broker. They must reach each leader that has
    /// recently acknowledged a record, because a small batch uses only some of them.
    pub(super) fn demand(&self, now: Instant) -> Demand {
        let mut used: BTreeMap<BrokerId, usize> = BTreeMap::new();
        let mut probes = BTreeMap::new();
        for Topic { name, partitions, .. } in &self.topics {
            for (number, partition) in partitions.iter().enumerate() {
                if partition.client.is_some() || partition.last_ack.is_some() {
                    *used.entry(partition.leader).or_default() += 1;
                }
                if partition.last_ack.is_some_and(|last| now.duration_since(last.at) < IN_USE_FOR) {
                    let probe = || TopicPartition { topic: name.clone(), partition: number as i32 };
                    probes.entry(partition.leader).or_insert_with(probe);
                }
            }
        }

        Demand {
            clients: used.into_values().max().unwrap_or_default(),
            brokers: self.brokers,
            probes: probes.into_values().collect(),
        }
    }

    /// Each client has its own producer id, so another client's ack does not count.
    pub(super) fn is_warm(&self, partition: PartitionId, client_id: ClientId, now: Instant) -> bool {
        let last_ack = self.get(partition).last_ack;
        last_ack.is_some_and(|last| last.client_id == client_id && now.duration_since(last.at) < WARM_FOR)
    }

    /// Acks keep the leaders up to date without a metadata request.
    pub(super) fn record_ack(
        &mut self,
        partition: PartitionId,
        client_id: ClientId,
        broker: Option<BrokerId>,
        now: Instant,
    ) {
        let known = &mut self.topics[partition.topic].partitions[partition.number];
        known.last_ack = Some(LastAck { client_id, at: now });
        if let Some(broker) = broker {
            known.set_leader(broker, &mut self.assignment);
        }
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
            topics: vec![Topic { name: "orders".to_owned(), exists: true, partitions, ..Topic::default() }],
            ..Topics::default()
        };

        let probes = topics.demand(start + Duration::from_secs(60)).probes;
        assert_eq!(Vec::from_iter(probes.iter().map(|probe| probe.partition)), [0, 2]);
    }
}
