//! Finds the partitioner that placed a topic's newest records.

use std::{collections::BTreeSet, ops::ControlFlow, time::Duration};

use crate::{Error, KafkaOptions, Partitioner, Received, admin, reader};

/// The number of offsets to read, divided among the partitions.
const SAMPLE_OFFSETS: i64 = 600;
/// Transaction markers take up offsets, so a partition's last few offsets may have no record.
const MIN_OFFSETS_PER_PARTITION: i64 = 10;

/// What a topic's newest records show about the partitioner of their producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// This partitioner puts every key where it is, and the other one does not.
    By(Partitioner),
    /// Both partitioners fit, because the topic has one partition or too few keyed records.
    Unknown,
    /// The producers use a partitioner that Brew does not have, or they use different ones.
    Neither,
}

/// Reads the newest records of each partition of `topic`, and compares their keys with their partitions.
///
/// # Errors
/// Returns an error if the topic does not exist, if an ACL denies reading it, or if Kafka sends nothing for `timeout`.
pub async fn find(options: &KafkaOptions, topic: &str, timeout: Duration) -> Result<Placement, Error> {
    let mut ranges = admin::offsets(options, topic, timeout).await?;
    let partitions = ranges.len();
    if partitions <= 1 {
        return Ok(Placement::Unknown);
    }

    let per_partition = (SAMPLE_OFFSETS / partitions as i64).max(MIN_OFFSETS_PER_PARTITION);
    for range in &mut ranges {
        range.start = range.start.max(range.end - per_partition);
    }
    let collect = |keys: &mut Keys, record: Received| {
        // librdkafka's default partitioner sends an empty key to a random partition.
        if !record.key.is_empty() {
            keys.insert((record.key, record.partition as usize));
        }
        ControlFlow::Continue(())
    };
    let keys = reader::fold_ranges(options, topic, ranges, timeout, Keys::new(), collect).await?;
    Ok(classify(&keys, partitions))
}

/// Each key with a partition that has it.
type Keys = BTreeSet<(Vec<u8>, usize)>;

fn classify(keys: &Keys, partitions: usize) -> Placement {
    let fits = |partitioner: Partitioner, counts: &[usize]| {
        keys.iter()
            .all(|(key, found)| counts.iter().any(|count| partitioner.partition_of(key, *count) == *found))
    };
    // If partitions were added, some of the records can still be from the earlier count.
    let fits_with_earlier_count =
        |partitioner| (1..partitions).any(|earlier| fits(partitioner, &[partitions, earlier]));

    let candidates = [Partitioner::Murmur2, Partitioner::Crc32];
    let mut fitting = candidates.map(|partitioner| fits(partitioner, &[partitions]));
    if fitting == [true, true] {
        return Placement::Unknown;
    }
    if fitting == [false, false] {
        fitting = candidates.map(fits_with_earlier_count);
    }
    match fitting {
        [true, false] => Placement::By(Partitioner::Murmur2),
        [false, true] => Placement::By(Partitioner::Crc32),
        _ => Placement::Neither,
    }
}

#[cfg(test)]
mod tests {
    use Partitioner::{Crc32, Murmur2};

    use super::*;

    /// Places 30 keys with each partitioner and partition count of `producers`.
    fn placed(producers: &[(Partitioner, usize)]) -> Keys {
        let place = |&(partitioner, partitions): &(Partitioner, usize)| {
            let keys = (0..30).map(|number| format!("key-{number}").into_bytes());
            keys.map(move |key| (key.clone(), partitioner.partition_of(&key, partitions)))
        };
        producers.iter().flat_map(place).collect()
    }

    #[test]
    fn partitioner_is_found_also_after_partitions_were_added() {
        for partitioner in [Murmur2, Crc32] {
            assert_eq!(classify(&placed(&[(partitioner, 6)]), 6), Placement::By(partitioner));
            assert_eq!(classify(&placed(&[(partitioner, 6)]), 9), Placement::By(partitioner));
            assert_eq!(
                classify(&placed(&[(partitioner, 6), (partitioner, 9)]), 9),
                Placement::By(partitioner)
            );
        }
    }

    #[test]
    fn no_partitioner_is_guessed_without_keys_or_for_mixed_producers() {
        assert_eq!(classify(&Keys::new(), 6), Placement::Unknown);
        assert_eq!(classify(&placed(&[(Murmur2, 6), (Crc32, 6)]), 6), Placement::Neither);
    }
}
