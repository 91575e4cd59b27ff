//! Chooses a client for each partition.
//!
//! A leader's partitions should have different clients, so that their requests do not wait behind each other. But a
//! client that sends to a topic keeps state for all its partitions, and reports them in its statistics. With many
//! topics, each topic therefore gets only a few of the clients.

use std::collections::{BTreeMap, BTreeSet};

use super::{acks::BrokerId, client::ClientId};

/// A topic's **weight** is its partition count plus this, which accounts for the topic's own state.
const TOPIC_WEIGHT: usize = 12;
/// The average weight that a client may have, which is about 1 MB. Every topic gets one client regardless.
const WEIGHT_PER_CLIENT: usize = 500;

#[derive(Default)]
pub(super) struct Assignment {
    /// In the order of the producer's clients.
    members: Vec<Member>,
    used_topics: BTreeSet<usize>,
    /// The weight of `used_topics`.
    used_weight: usize,
}

struct Member {
    id: ClientId,
    /// librdkafka keeps a topic until the client closes, so these never shrink.
    topics: BTreeSet<usize>,
    weight: usize,
    partitions_by_leader: BTreeMap<BrokerId, usize>,
}

impl Member {
    fn new(id: ClientId) -> Self {
        Self { id, topics: BTreeSet::new(), weight: 0, partitions_by_leader: BTreeMap::new() }
    }

    fn partitions_at(&self, leader: BrokerId) -> usize {
        self.partitions_by_leader.get(&leader).copied().unwrap_or_default()
    }
}

impl Assignment {
    /// Adopts a new list of clients. Returns how many of them, from the first, keep their partitions. A new client
    /// needs its share, so then none does.
    pub(super) fn set_clients(&mut self, ids: &[ClientId]) -> usize {
        let kept = self.members.iter().zip(ids).take_while(|(member, id)| member.id == **id).count();
        self.members.truncate(kept);
        if kept == ids.len() {
            return kept;
        }

        for member in &mut self.members {
            member.partitions_by_leader.clear();
        }
        self.members.extend(ids[kept..].iter().copied().map(Member::new));
        0
    }

    pub(super) fn has_clients(&self, ids: &[ClientId]) -> bool {
        self.members.iter().map(|member| &member.id).eq(ids)
    }

    /// Returns the index of the client for one of `topic`'s partitions.
    pub(super) fn assign(&mut self, topic: usize, partition_count: usize, leader: BrokerId) -> usize {
        let weight = partition_count + TOPIC_WEIGHT;
        if self.used_topics.insert(topic) {
            self.used_weight += weight;
        }

        let may_spread = self.may_spread(topic, weight);
        let chosen = self
            .members
            .iter_mut()
            .enumerate()
            .filter(|(_, member)| may_spread || member.topics.contains(&topic))
            .min_by_key(|(_, member)| (member.partitions_at(leader), !member.topics.contains(&topic)));
        let Some((index, member)) = chosen else { return 0 };

        if member.topics.insert(topic) {
            member.weight += weight;
        }
        *member.partitions_by_leader.entry(leader).or_default() += 1;
        index
    }

    /// Whether `topic` may get another client.
    fn may_spread(&self, topic: usize, weight: usize) -> bool {
        let budget = WEIGHT_PER_CLIENT * self.members.len();
        let spent: usize = self.members.iter().map(|member| member.weight).sum();
        let clients = self.members.iter().filter(|member| member.topics.contains(&topic)).count();

        clients == 0 || (clients < budget / self.used_weight && spent + weight <= budget)
    }

    pub(super) fn release(&mut self, client: usize, leader: BrokerId) {
        if let Some(count) = self.members[client].partitions_by_leader.get_mut(&leader) {
            *count = count.saturating_sub(1);
        }
    }

    pub(super) fn partitions_in_use(&self) -> usize {
        self.partitions_by_connection().sum()
    }

    fn partitions_by_connection(&self) -> impl Iterator<Item = usize> {
        self.members.iter().flat_map(|member| member.partitions_by_leader.values().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENTS: usize = 24;

    fn ids(count: usize) -> Vec<ClientId> {
        (0..count as u64).map(ClientId).collect()
    }

    /// Uses every partition of one topic before the next topic, which lets the early topics spread the most.
    fn assign_all(topics: usize, partitions: usize, brokers: usize) -> Assignment {
        let mut assignment = Assignment::default();
        assignment.set_clients(&ids(CLIENTS));
        for number in 0..topics * partitions {
            assignment.assign(number / partitions, partitions, (number % brokers) as BrokerId);
        }
        assignment
    }

    #[test]
    fn one_topic_spreads_evenly_over_all_clients() {
        assert_eq!(assign_all(1, 48, 2).partitions_by_connection().max(), Some(1));
        assert_eq!(assign_all(1, 480, 2).partitions_by_connection().max(), Some(10));
    }

    #[test]
    fn pool_exceeds_the_weight_of_one_client_by_at_most_its_budget() {
        for topics in [10, 100, 1000] {
            let assignment = assign_all(topics, 24, 3);

            let spent: usize = assignment.members.iter().map(|member| member.weight).sum();
            assert!(
                spent <= assignment.used_weight + CLIENTS * WEIGHT_PER_CLIENT,
                "{topics} topics: {spent}"
            );
            let even_share = (topics * 24).div_ceil(3 * CLIENTS);
            assert!(
                assignment.partitions_by_connection().all(|count| count <= even_share + 8),
                "{topics} topics"
            );
        }
    }

    #[test]
    fn clients_keep_their_partitions_unless_one_joins() {
        let mut assignment = assign_all(1, 48, 2);

        assert_eq!(assignment.set_clients(&ids(12)), 12);
        assert_eq!(assignment.partitions_in_use(), 24);
        assert_eq!(assignment.set_clients(&ids(13)), 0);
        assert_eq!(assignment.partitions_in_use(), 0);
    }
}
