//! Record headers in librdkafka's representation.

use rdkafka::message::OwnedHeaders;

use crate::raw_headers::{self, RawHeader};

/// The number of headers that Brew's outbox relay usually puts on a record. The list grows if there are more.
const INITIAL_CAPACITY: usize = 8;

/// A record to send.
#[derive(Debug, Clone)]
pub struct Record<'a> {
    /// The destination topic.
    pub topic: &'a str,
    /// The key, which determines the partition.
    pub key: &'a [u8],
    /// The record's value.
    pub payload: &'a [u8],
    /// The record's headers, in order.
    pub headers: Headers,
}

impl Record<'_> {
    /// The size of the key, value and headers in bytes, without protocol overhead.
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.payload.len() + self.headers.bytes()
    }
}

/// A record's headers, in order. Each header is copied straight into librdkafka's list when it is added. That avoids a
/// second copy, which matters because a batch can have tens of thousands of headers.
#[derive(Debug, Clone, Default)]
pub struct Headers {
    list: Option<OwnedHeaders>,
    bytes: usize,
    /// Whether the tombstone header is present. If so, an empty record value is sent as null.
    pub(crate) is_tombstone: bool,
    /// This is here because a new field in `Record` would break users' struct literals.
    pub(crate) exact: Option<Exact>,
}

/// The parts of another producer's record that `Record` cannot express.
#[derive(Debug, Clone, Copy, Default)]
pub struct Exact {
    /// The record's timestamp, as a Unix time. The default is the time of sending.
    pub timestamp_ms: Option<i64>,
    /// The record's partition. If the topic has no such partition, the key chooses one.
    pub partition: Option<usize>,
    /// If set, `Record::key` only chooses the partition.
    pub has_null_key: bool,
    /// If set, `Record::payload` is ignored.
    pub has_null_value: bool,
}

impl From<Exact> for Headers {
    fn from(exact: Exact) -> Self {
        Self { exact: Some(exact), ..Self::default() }
    }
}

impl Headers {
    /// Appends a header.
    #[must_use]
    pub fn with(self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.with_nullable(name, Some(value.as_ref()))
    }

    #[doc(hidden)]
    #[must_use]
    pub fn with_nullable(self, name: impl AsRef<[u8]>, value: Option<&[u8]>) -> Self {
        let name = name.as_ref();
        let mut list = self.list.unwrap_or_else(|| OwnedHeaders::new_with_capacity(INITIAL_CAPACITY));
        raw_headers::push(&mut list, RawHeader { name, value });
        Self {
            list: Some(list),
            bytes: self.bytes + name.len() + value.map_or(0, <[u8]>::len),
            exact: self.exact,
            is_tombstone: self.is_tombstone || name == events::header::TOMBSTONE.as_bytes(),
        }
    }

    /// The total size of the names and values in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keeps `exact`, because each phase of a batch computes the record's partition again.
    pub(crate) fn take_list(&mut self) -> Option<OwnedHeaders> {
        self.list.take()
    }
}

impl<'a, V: AsRef<[u8]>> FromIterator<(&'a str, V)> for Headers {
    fn from_iter<P: IntoIterator<Item = (&'a str, V)>>(pairs: P) -> Self {
        pairs.into_iter().fold(Self::default(), |headers, (name, value)| headers.with(name, value))
    }
}
