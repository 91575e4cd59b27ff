//! A record to send, with its headers in librdkafka's representation.

use rdkafka::message::OwnedHeaders;

use crate::raw_headers;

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
    /// If set, the key is sent as null, and `key` only chooses the partition.
    pub has_null_key: bool,
    /// If set, the value is sent as null instead of `payload`.
    pub has_null_value: bool,
    /// The record's partition. If the topic has no such partition, the key chooses one.
    pub partition: Option<usize>,
    /// The record's timestamp, as a Unix time. The default is the time of sending.
    pub timestamp_ms: Option<i64>,
}

impl<'a> Record<'a> {
    /// Creates a record whose key and value are not null, for the partition of its key.
    #[must_use]
    pub fn new(topic: &'a str, key: &'a [u8], payload: &'a [u8], headers: Headers) -> Self {
        Self {
            topic,
            key,
            payload,
            headers,
            has_null_key: false,
            has_null_value: false,
            partition: None,
            timestamp_ms: None,
        }
    }

    /// The size of the key, value and headers in bytes, without protocol overhead.
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.payload.len() + self.headers.bytes
    }
}

/// A record's headers, in order. Each header is copied straight into librdkafka's list when it is added. That avoids a
/// second copy, which matters because a batch can have tens of thousands of headers.
#[derive(Debug, Clone, Default)]
pub struct Headers {
    list: Option<OwnedHeaders>,
    /// The total size of the names and values.
    bytes: usize,
}

impl Headers {
    /// Appends a header.
    #[must_use]
    pub fn with(self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.with_nullable(name, Some(value.as_ref()))
    }

    /// Appends a header whose name can be any bytes, and whose value can be null.
    #[must_use]
    pub fn with_nullable(self, name: impl AsRef<[u8]>, value: Option<&[u8]>) -> Self {
        let name = name.as_ref();
        let mut list = self.list.unwrap_or_else(|| OwnedHeaders::new_with_capacity(INITIAL_CAPACITY));
        raw_headers::push(&mut list, name, value);
        Self { list: Some(list), bytes: self.bytes + name.len() + value.map_or(0, <[u8]>::len) }
    }

    pub(crate) fn take_list(&mut self) -> Option<OwnedHeaders> {
        self.list.take()
    }
}

impl<'a, V: AsRef<[u8]>> FromIterator<(&'a str, V)> for Headers {
    fn from_iter<P: IntoIterator<Item = (&'a str, V)>>(pairs: P) -> Self {
        pairs.into_iter().fold(Self::default(), |headers, (name, value)| headers.with(name, value))
    }
}
