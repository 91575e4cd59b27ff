//! The value of the header `outbox-after`: `TOPIC_ID;COUNT;PARTITION:END,PARTITION:END`.

use std::{fmt, str::FromStr};

use super::MAX_CUTS;

const ID_DIGITS: usize = 32;
/// The longest `PARTITION:END,` has this length. It also bounds the topic id and the count, which take two entries.
const MAX_ENTRY_BYTES: usize = 31;

/// Where the earlier records of a record's key end in other partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Predecessors {
    /// The topic to which the offsets belong, or `None` if the broker has no topic ids.
    pub topic_id: Option<u128>,
    /// The stored partition count when the record was sent.
    pub partitions: u32,
    /// Partitions in ascending order, each with the offset after its last possible predecessor. Never empty.
    pub ends: Vec<(i32, i64)>,
}

/// A value that Brew cannot have written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected TOPIC_ID;COUNT;PARTITION:END,...")]
pub struct InvalidHeader;

impl Predecessors {
    /// Whether the offsets belong to the topic with this id. An unknown id matches every other.
    #[must_use]
    pub fn is_of_topic(&self, topic_id: Option<u128>) -> bool {
        self.topic_id.zip(topic_id).is_none_or(|(own, other)| own == other)
    }

    fn parse(text: &str) -> Option<Self> {
        let (id, rest) = text.split_once(';')?;
        let (count, ends) = rest.split_once(';')?;
        let parse_end = |entry: &str| {
            let (partition, end) = entry.split_once(':')?;
            Some((partition.parse().ok()?, end.parse().ok()?))
        };
        Some(Self {
            topic_id: if id.is_empty() { None } else { Some(u128::from_str_radix(id, 16).ok()?) },
            partitions: count.parse().ok()?,
            ends: ends.split(',').map(parse_end).collect::<Option<_>>()?,
        })
    }

    fn is_valid(&self) -> bool {
        let Ok(count) = i32::try_from(self.partitions) else { return false };
        self.ends.len() <= MAX_CUTS
            && self.ends.is_sorted_by(|before, after| before.0 < after.0)
            && self.ends.iter().all(|(partition, end)| (0..count).contains(partition) && *end >= 0)
    }
}

impl fmt::Display for Predecessors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(id) = self.topic_id {
            write!(f, "{id:0ID_DIGITS$x}")?;
        }
        write!(f, ";{}", self.partitions)?;
        for (index, (partition, end)) in self.ends.iter().enumerate() {
            write!(f, "{}{partition}:{end}", if index == 0 { ';' } else { ',' })?;
        }
        Ok(())
    }
}

impl FromStr for Predecessors {
    type Err = InvalidHeader;

    fn from_str(text: &str) -> Result<Self, InvalidHeader> {
        // Rust's parsers for numbers would also accept a sign and capital letters.
        let is_plain = text.len() <= (MAX_CUTS + 2) * MAX_ENTRY_BYTES
            && matches!(text.find(';'), Some(0 | ID_DIGITS))
            && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b';' | b':' | b','));
        is_plain.then_some(text).and_then(Self::parse).filter(Self::is_valid).ok_or(InvalidHeader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_documented_format_is_parsed() {
        let text = "000000000000000000000000000000ff;12;3:1200,7:0";
        let header = Predecessors { topic_id: Some(255), partitions: 12, ends: vec![(3, 1200), (7, 0)] };
        assert_eq!(header.to_string(), text);
        assert_eq!(text.parse(), Ok(header));

        let too_many = Vec::from_iter((0..=MAX_CUTS).map(|partition| format!("{partition}:1"))).join(",");
        let too_many = format!(";5000;{too_many}");
        let invalid =
            ";12 ;12; ff;12;3:1 ;12;12:1 ;12;3:-1 ;12;+3:1 ;12;3:1,3:2 ;12;7:1,3:1 ;12;3:1, ;12;3:1;x ;0;0:1";
        for text in invalid.split(' ').chain(["", ";4294967295;3:1", ";12;3:9223372036854775808", &too_many])
        {
            assert_eq!(text.parse::<Predecessors>(), Err(InvalidHeader), "{text}");
        }
    }
}
