//! Chooses which of the sendable records fit into a phase.
//!
//! Each partition in a phase costs a request. A phase that cannot hold all records therefore takes few partitions, and
//! starts with the partitions of the oldest records. Records of one key stay in order. So do records of one partition.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    pool::Load,
    topics::{Connection, PartitionId, Target},
};

/// A broker applies its quota only after each request, and each broker has its own. One request with a whole window
/// could cause a delay beyond any deadline, so a partition's share of a large window is limited.
const SHARES_PER_WINDOW: usize = 8;
const MIN_SHARE_BYTES: usize = 16 * 1024;

/// A record that can be sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate<'a> {
    /// The record's index in its batch.
    pub(super) position: usize,
    pub(super) key: &'a [u8],
    pub(super) bytes: usize,
    pub(super) target: Target,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// One record may exceed this.
    pub(super) bytes: usize,
    pub(super) requests_per_connection: u32,
}

pub(super) struct Selection<'a> {
    /// Sorted by partition. librdkafka starts sending while records are still being enqueued. If the partitions were
    /// interleaved, the first request for each would hold only a few records.
    pub(super) chosen: Vec<Candidate<'a>>,
    pub(super) postponed: Vec<Candidate<'a>>,
    /// Whether records were postponed because of [`Limits::bytes`].
    pub(super) fills_window: bool,
    pub(super) load: Load,
}

/// `candidates` must be in the order of their batch.
pub(super) fn select(mut candidates: Vec<Candidate<'_>>, limits: Limits) -> Selection<'_> {
    let mut requests = Requests::new(limits.requests_per_connection);
    let mut room = limits.bytes;
    let mut chosen = Vec::with_capacity(candidates.len());

    if candidates.iter().map(|candidate| candidate.bytes).sum::<usize>() > room {
        let preferred = by_partition(&candidates, limits);
        move_accepted(&mut candidates, &mut chosen, |candidate| {
            preferred.contains(&candidate.position) && requests.admit(candidate.target)
        });
        room = room.saturating_sub(chosen.iter().map(|candidate| candidate.bytes).sum());
    }

    // Room remains if there are few partitions, or if keys have earlier records for other topics.
    move_accepted(&mut candidates, &mut chosen, |candidate| {
        let fits = room > 0 && requests.admit(candidate.target);
        if fits {
            room = room.saturating_sub(candidate.bytes);
        }
        fits
    });

    // The sort is stable, so each partition's records stay in order.
    chosen.sort_by_key(|candidate| candidate.target.partition);
    Selection {
        chosen,
        fills_window: room == 0 && !candidates.is_empty(),
        postponed: candidates,
        load: requests.load(),
    }
}

/// Returns the positions of the records that fill the window partition by partition.
fn by_partition(candidates: &[Candidate<'_>], limits: Limits) -> BTreeSet<usize> {
    let mut queues: BTreeMap<PartitionId, Vec<&Candidate<'_>>> = BTreeMap::new();
    for candidate in candidates {
        queues.entry(candidate.target.partition).or_default().push(candidate);
    }
    let mut queues = Vec::from_iter(queues.into_values());
    queues.sort_by_key(|queue| queue[0].position);

    let mut requests = Requests::new(limits.requests_per_connection);
    let mut room = limits.bytes;
    let mut positions = BTreeSet::new();
    for queue in queues.into_iter().filter(|queue| requests.admit(queue[0].target)) {
        let mut share = MIN_SHARE_BYTES.max(limits.bytes / SHARES_PER_WINDOW);
        for candidate in queue {
            if room == 0 || share == 0 {
                break;
            }
            positions.insert(candidate.position);
            room = room.saturating_sub(candidate.bytes);
            share = share.saturating_sub(candidate.bytes);
        }
    }
    positions
}

/// Once a record stays behind, so do the later ones of its key and of its partition.
fn move_accepted<'a>(
    candidates: &mut Vec<Candidate<'a>>,
    chosen: &mut Vec<Candidate<'a>>,
    mut accept: impl FnMut(&Candidate<'a>) -> bool,
) {
    let mut postponed_keys = BTreeSet::new();
    let mut postponed_partitions = BTreeSet::new();
    chosen.extend(candidates.extract_if(.., |candidate| {
        let partition = candidate.target.partition;
        let must_wait = postponed_keys.contains(candidate.key) || postponed_partitions.contains(&partition);
        let is_accepted = !must_wait && accept(candidate);
        if !is_accepted {
            postponed_keys.insert(candidate.key);
            postponed_partitions.insert(partition);
        }
        is_accepted
    }));
}

/// The requests that sending to `targets` takes.
pub(super) fn load_of(targets: impl Iterator<Item = Target>) -> Load {
    let mut requests = Requests::new(u32::MAX);
    for target in targets {
        requests.admit(target);
    }
    requests.load()
}

/// Counts a phase's requests. Each partition needs one.
struct Requests {
    limit_per_connection: u32,
    partitions: BTreeSet<PartitionId>,
    by_connection: BTreeMap<Connection, u32>,
}

impl Requests {
    fn new(limit_per_connection: u32) -> Self {
        Self { limit_per_connection, partitions: BTreeSet::new(), by_connection: BTreeMap::new() }
    }

    /// Returns false if `target` needs another request, and its connection has reached the limit.
    fn admit(&mut self, target: Target) -> bool {
        if self.partitions.contains(&target.partition) {
            return true;
        }
        let count = self.by_connection.entry(target.connection).or_default();
        if *count >= self.limit_per_connection {
            return false;
        }

        *count += 1;
        self.partitions.insert(target.partition)
    }

    fn load(&self) -> Load {
        let mut by_broker = BTreeMap::new();
        for (connection, count) in &self.by_connection {
            *by_broker.entry(connection.broker).or_default() += count;
        }
        Load {
            per_connection: self.by_connection.values().copied().max().unwrap_or_default(),
            per_broker: by_broker.into_values().max().unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static KEYS: &[u8] = b"abcdefghijkl";

    /// Each key has a partition of its own in every topic.
    fn candidate(position: usize, key: usize, topic: usize, bytes: usize) -> Candidate<'static> {
        let partition = PartitionId { topic, number: key };
        let connection = Connection { broker: 1, client: key % 2 };
        Candidate { position, key: &KEYS[key..=key], bytes, target: Target { partition, connection } }
    }

    fn positions(candidates: &[Candidate<'_>]) -> Vec<usize> {
        candidates.iter().map(|candidate| candidate.position).collect()
    }

    #[test]
    fn window_fills_partition_by_partition_from_the_oldest_record() {
        let candidates = (0..12).map(|position| candidate(position, 3 - position % 4, 0, 10)).collect();

        let selection = select(candidates, Limits { bytes: 50, requests_per_connection: 8 });

        assert_eq!(positions(&selection.chosen), [1, 5, 0, 4, 8]);
        assert!(selection.fills_window);
    }

    #[test]
    fn large_window_is_not_spent_on_one_partition() {
        let candidates = (0..1200).map(|position| candidate(position, position % 12, 0, 10_000)).collect();

        let selection = select(candidates, Limits { bytes: 800_000, requests_per_connection: 8 });

        assert_eq!(selection.chosen.len(), 80);
        assert_eq!(selection.load.per_broker, 8);
    }

    #[test]
    fn window_is_filled_although_keys_alternate_between_topics() {
        let candidates = (0..12).map(|position| candidate(position, 0, position % 2, 10)).collect();

        let selection = select(candidates, Limits { bytes: 50, requests_per_connection: 8 });

        assert_eq!(positions(&selection.chosen), [0, 2, 4, 1, 3]);
    }

    #[test]
    fn any_selection_has_the_oldest_record_and_keeps_its_limits_and_the_order_of_keys_and_partitions() {
        for seed in 0..2000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let limits = Limits { bytes: random.usize(1..2000), requests_per_connection: random.u32(1..9) };
            let count = random.usize(1..60);
            let any = |position| Candidate {
                // A redrive chooses each record's partition, so a key can have several.
                key: random.choice(KEYS.chunks(1)).unwrap(),
                ..candidate(position, random.usize(..KEYS.len()), random.usize(..3), random.usize(..100))
            };

            let Selection { chosen, postponed, load, .. } = select((0..count).map(any).collect(), limits);

            assert_eq!(chosen.len() + postponed.len(), count, "seed {seed}");
            assert!(positions(&chosen).contains(&0), "seed {seed}");
            assert!(load.per_connection <= limits.requests_per_connection, "seed {seed}");
            assert!(chosen.iter().map(|one| one.bytes).sum::<usize>() < limits.bytes + 100, "seed {seed}");
            assert!(chosen.is_sorted_by_key(|one| (one.target.partition, one.position)), "seed {seed}");
            for left in &postponed {
                let overtakes = |one: &Candidate<'_>| {
                    (one.key == left.key || one.target.partition == left.target.partition)
                        && one.position > left.position
                };
                assert!(!chosen.iter().any(overtakes), "seed {seed}");
            }
        }
    }
}
