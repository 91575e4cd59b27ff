//! Maps a key to its partition, as librdkafka does.

const CRC32: crc::Crc<u32> = crc::Crc::<u32>::new(&crc::CRC_32_ISO_HDLC);

/// The hash function that maps keys to partitions. The setting `kafka.client.partitioner` chooses it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Partitioner {
    /// The default of Brew, Kafka's Java client and Debezium.
    #[default]
    Murmur2,
    /// The default of librdkafka, and of the clients that are built on it.
    Crc32,
}

impl Partitioner {
    /// Parses a value of librdkafka's `partitioner` property.
    #[must_use]
    pub fn from_property(value: &str) -> Option<Self> {
        match value.trim_end_matches("_random") {
            "murmur2" => Some(Self::Murmur2),
            "consistent" => Some(Self::Crc32),
            _ => None,
        }
    }

    /// The value of `kafka.client.partitioner` that selects this partitioner. An outbox stores this name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Murmur2 => "murmur2_random",
            Self::Crc32 => "consistent_random",
        }
    }

    /// The value for librdkafka's `partitioner` property. `consistent_random` is never used, because it would send each
    /// record that has an empty key to a random partition.
    pub(crate) fn property(self) -> &'static str {
        match self {
            Self::Murmur2 => "murmur2_random",
            Self::Crc32 => "consistent",
        }
    }

    /// Returns the partition of `key` in a topic with `partitions` partitions. librdkafka chooses the same one. The
    /// producer verifies this against the partition in every ack.
    #[must_use]
    pub fn partition_of(self, key: &[u8], partitions: usize) -> usize {
        match self {
            Self::Murmur2 => (murmur2(key) & 0x7fff_ffff) as usize % partitions.max(1),
            Self::Crc32 => CRC32.checksum(key) as usize % partitions.max(1),
        }
    }
}

/// MurmurHash2 by Austin Appleby, with the seed of Kafka's `Utils.murmur2`. Its `toPositive` masks the sign bit.
fn murmur2(data: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const M: u32 = 0x5bd1_e995;

    let mut hash = SEED ^ data.len() as u32;
    let (words, rest) = data.as_chunks();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(M);
        k ^= k >> 24;
        hash = hash.wrapping_mul(M) ^ k.wrapping_mul(M);
    }
    if !rest.is_empty() {
        hash ^= rest.iter().rev().fold(0_u32, |k, byte| (k << 8) | u32::from(*byte));
        hash = hash.wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values come from `UtilsTest.testMurmur2` in apache/kafka.
    #[test]
    fn murmur2_matches_kafka_test_vectors() {
        let cases: [(&[u8], i32); 6] = [
            (b"21", -973_932_308),
            (b"foobar", -790_332_482),
            (b"a-little-bit-long-string", -985_981_536),
            (b"a-little-bit-longer-string", -1_486_304_829),
            (b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            (b"abc", 479_470_107),
        ];
        for (text, hash) in cases {
            assert_eq!(murmur2(text).cast_signed(), hash);
        }
    }
}
