//! An owned copy of a consumed record. The copy exposes no librdkafka type.

use events::{Place, header};

/// A record that was read from a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Received {
    /// The topic that the record was read from.
    pub topic: String,
    /// The partition that the record was read from.
    pub partition: i32,
    /// The record's offset in its partition.
    pub offset: i64,
    /// The record's key. A null key is represented as empty.
    pub key: Vec<u8>,
    /// The record's value. A null value is represented as empty.
    pub payload: Vec<u8>,
    /// The record's headers, in order. A null header value is represented as empty. Invalid UTF-8 in a name is
    /// replaced.
    pub headers: Vec<(String, Vec<u8>)>,
}

impl Received {
    /// Iterates over the headers in the form that `Envelope::from_headers` takes.
    pub fn header_pairs(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.headers.iter().map(|(name, value)| (name.as_str(), value.as_slice()))
    }

    /// The value of the first header called `name`, if it is valid UTF-8.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.header_pairs()
            .find(|(found, _)| *found == name)
            .and_then(|(_, value)| std::str::from_utf8(value).ok())
    }

    /// The record's position: its topic, partition and offset.
    #[must_use]
    pub fn place(&self) -> Place {
        Place { topic: self.topic.clone(), partition: self.partition, offset: self.offset }
    }

    /// The position at which the record was first published, which determines its order within the aggregate. It
    /// differs from [`Self::place`] only if the record was redriven from a dead-letter topic.
    #[must_use]
    pub fn first_place(&self) -> Place {
        first_place(&self.headers, self.place())
    }

    /// The position that the record's first redrive has named. Unlike [`Self::first_place`], it can be after the
    /// record's own position, as in a recreated topic.
    #[must_use]
    pub fn redriven_from(&self) -> Option<Place> {
        let original: Place = self.header(header::REDRIVEN_FROM)?.parse().ok()?;
        (original.topic == self.topic && original.partition == self.partition).then_some(original)
    }

    /// The value of the `outbox-id` header, if it is present and an integer.
    #[must_use]
    pub fn outbox_id(&self) -> Option<i64> {
        self.header(header::OUTBOX_ID)?.parse().ok()
    }

    /// The record's key as an aggregate id. Returns `None` if the key is empty, is longer than 1,024 bytes, contains a
    /// NUL or is not UTF-8.
    #[must_use]
    pub fn aggregate(&self) -> Option<&str> {
        let key = std::str::from_utf8(&self.key).ok()?;
        let is_valid = !key.is_empty() && key.len() <= 1024 && !key.contains('\0');
        is_valid.then_some(key)
    }
}

/// Returns the position at which a record was first published. A redrive from a dead-letter topic stores that position
/// in the `redriven-from` header. Returns `current` if there is no such header. Also returns `current` if the header
/// names another partition or a later offset, as it can in a record that was mirrored from another cluster.
pub(crate) fn first_place(headers: &[(String, Vec<u8>)], current: Place) -> Place {
    let original = headers.iter().rfind(|(name, _)| name == header::REDRIVEN_FROM);
    let original = original.and_then(|(_, value)| std::str::from_utf8(value).ok()?.parse::<Place>().ok());
    match original {
        Some(first)
            if first.topic == current.topic && first.partition == current.partition && first < current =>
        {
            first
        }
        _ => current,
    }
}
