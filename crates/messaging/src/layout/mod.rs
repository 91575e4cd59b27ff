//! Which partition a key has, and which partitions it had before. `docs/design/partitions.md` explains the design.
//!
//! A topic's **layout** is its stored topic id, partition count, partitioner and cuts. A **cut** is the end offsets at
//! which the count changed.

mod passed;
mod predecessors;
mod problem;
mod sample;

use std::collections::BTreeMap;

use events::header;

use crate::{Partitioner, Record, admin::TopicDescription};
pub use passed::Passed;
pub use predecessors::{InvalidHeader, Predecessors};
pub use problem::LayoutProblem;
pub use sample::{Coverage, Sample, Writer, sample};

/// The most cuts that a layout can have. This limits the size of a header.
pub const MAX_CUTS: usize = 1000;

/// How an outbox distributes the keys of one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// `None` if the broker has no topic ids.
    pub topic_id: Option<u128>,
    /// The count by which keys are hashed. The topic can have more partitions.
    pub partitions: usize,
    /// The hash function.
    pub partitioner: Partitioner,
    /// The oldest cut is first, so the counts ascend.
    pub cuts: Vec<Cut>,
}

/// The point at which a topic's count changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    /// Each partition's high watermark. The length is the count before the cut.
    pub end_offsets: Vec<i64>,
}

/// A stored layout that Brew cannot have written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stored layout is invalid")]
pub struct InvalidLayout;

impl Layout {
    /// Checks and converts the columns of `outbox_topics`.
    pub fn from_stored(
        topic_id: Option<u128>,
        partitions: usize,
        partitioner: &str,
        cuts: &[Vec<i64>],
    ) -> Result<Self, InvalidLayout> {
        let partitioner = Partitioner::from_property(partitioner).ok_or(InvalidLayout)?;
        let counts = [0].into_iter().chain(cuts.iter().map(Vec::len)).chain([partitions]);
        let is_valid = counts.is_sorted_by(|before, after| before < after)
            && i32::try_from(partitions).is_ok()
            && cuts.len() <= MAX_CUTS
            && cuts.iter().flatten().all(|offset| *offset >= 0);

        let cuts = cuts.iter().map(|ends| Cut { end_offsets: ends.clone() }).collect();
        is_valid.then_some(Self { topic_id, partitions, partitioner, cuts }).ok_or(InvalidLayout)
    }

    /// Whether the topic that is now `found` has replaced this layout's topic.
    #[must_use]
    pub fn is_of_deleted_topic(&self, found: TopicDescription) -> bool {
        found.replaces(self.topic_id, self.partitions)
    }

    /// The partition that `key` has now.
    #[must_use]
    pub fn partition_of(&self, key: &[u8]) -> usize {
        self.partitioner.partition_of(key, self.partitions)
    }

    /// Where the earlier records of `key` end in other partitions. Returns `None` if the key has never moved.
    #[must_use]
    pub fn predecessors(&self, key: &[u8]) -> Option<Predecessors> {
        let mut ends = BTreeMap::new();
        for Cut { end_offsets } in &self.cuts {
            let earlier = self.partitioner.partition_of(key, end_offsets.len());
            if earlier != self.partition_of(key) {
                // A later cut replaces an earlier one's offset.
                ends.extend(end_offsets.get(earlier).map(|end| (earlier as i32, *end)));
            }
        }

        (!ends.is_empty()).then(|| Predecessors {
            topic_id: self.topic_id,
            partitions: self.partitions as u32,
            ends: Vec::from_iter(ends),
        })
    }

    /// Sets the partition of `record`, and adds the header `outbox-after` if its key has moved.
    pub fn route(&self, record: &mut Record<'_>) {
        record.partition = Some(self.partition_of(record.key));
        if !record.has_null_key
            && let Some(predecessors) = self.predecessors(record.key)
        {
            record.headers =
                std::mem::take(&mut record.headers).with(header::AFTER, predecessors.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Headers;

    /// Each step appends to every partition, stores a cut, and raises the count.
    #[test]
    fn header_covers_every_earlier_partition_of_a_key() {
        for seed in 0..300 {
            let mut random = fastrand::Rng::with_seed(seed);
            let partitioner = random.choice([Partitioner::Murmur2, Partitioner::Crc32]).unwrap();
            let topic_id = random.bool().then(|| random.u128(1..));
            let mut layout =
                Layout { topic_id, partitions: random.usize(1..7), partitioner, cuts: Vec::new() };
            let key = random.u64(..).to_string().into_bytes();
            let mut ends = Vec::new();
            let mut written: Vec<(usize, i64, u32)> = Vec::new();

            for _ in 0..8 {
                let partition = layout.partition_of(&key);
                let header = layout.predecessors(&key);
                let elsewhere = Vec::from_iter(written.iter().filter(|(earlier, ..)| *earlier != partition));
                assert_eq!(header.is_some(), !elsewhere.is_empty(), "seed {seed}");
                if let Some(header) = &header {
                    assert_eq!(header.to_string().parse().as_ref(), Ok(header), "seed {seed}");
                    assert!(header.ends.iter().all(|(named, _)| *named as usize != partition), "seed {seed}");
                    for (earlier, offset, count) in elsewhere {
                        let is_covered =
                            |(named, end): &(i32, i64)| *named as usize == *earlier && end > offset;
                        assert!(header.ends.iter().any(is_covered), "seed {seed}");
                        assert!(*count < header.partitions, "seed {seed}");
                    }
                }

                ends.resize(layout.partitions, 0);
                written.push((partition, ends[partition], header.map_or(0, |header| header.partitions)));
                ends.iter_mut().for_each(|end| *end += random.i64(1..9));
                layout.cuts.push(Cut { end_offsets: ends.clone() });
                layout.partitions += random.usize(1..7);
            }
        }
    }

    #[test]
    fn null_key_gets_no_header() {
        let layout = Layout::from_stored(None, 1000, "murmur2_random", &[vec![5]]).unwrap();
        let sizes = [false, true].map(|has_null_key| {
            let mut record = Record { has_null_key, ..Record::new("orders", b"a", b"", Headers::default()) };
            layout.route(&mut record);
            record.bytes()
        });
        assert_eq!(sizes, ["a".len() + "outbox-after;1000;0:5".len(), "a".len()]);
    }

    #[test]
    fn invalid_stored_layouts_are_refused() {
        for (partitions, partitioner, cuts) in [
            (0, "murmur2_random", vec![]),
            (2, "fnv1a", vec![]),
            (2, "murmur2_random", vec![vec![]]),
            (2, "murmur2_random", vec![vec![1, 1]]),
            (2, "murmur2_random", vec![vec![-1]]),
        ] {
            assert_eq!(Layout::from_stored(None, partitions, partitioner, &cuts), Err(InvalidLayout));
        }
    }
}
