//! Record headers in librdkafka's representation.

use rdkafka::message::{Header, OwnedHeaders};

/// The number of headers that Brew's outbox relay usually puts on a record. The list grows if there are more.
const INITIAL_CAPACITY: usize = 8;

/// A record's headers, in order. Each header is copied straight into librdkafka's list when it is added. That avoids a
/// second copy, which matters because a batch can have tens of thousands of headers.
#[derive(Debug, Clone, Default)]
pub struct Headers {
    list: Option<OwnedHeaders>,
    bytes: usize,
    /// Whether the tombstone header is present. If so, an empty record value is sent as null.
    pub(crate) is_tombstone: bool,
}

impl Headers {
    /// Appends a header.
    #[must_use]
    pub fn with(self, name: &str, value: impl AsRef<[u8]>) -> Self {
        let value = value.as_ref();
        let list = self.list.unwrap_or_else(|| OwnedHeaders::new_with_capacity(INITIAL_CAPACITY));
        Self {
            list: Some(list.insert(Header { key: name, value: Some(value) })),
            bytes: self.bytes + name.len() + value.len(),
            is_tombstone: self.is_tombstone || name == events::header::TOMBSTONE,
        }
    }

    /// The total size of the names and values in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn into_list(self) -> Option<OwnedHeaders> {
        self.list
    }
}

impl<'a, V: AsRef<[u8]>> FromIterator<(&'a str, V)> for Headers {
    fn from_iter<P: IntoIterator<Item = (&'a str, V)>>(pairs: P) -> Self {
        pairs.into_iter().fold(Self::default(), |headers, (name, value)| headers.with(name, value))
    }
}
