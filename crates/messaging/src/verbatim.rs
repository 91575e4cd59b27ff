//! Keeps the parts of another producer's record that [`Received`] cannot express, so that a copy is faithful.

use std::{borrow::Borrow, collections::BTreeMap, ops::Deref};

use rdkafka::{Message, message::BorrowedMessage};

use crate::{Headers, Received, headers::Exact, raw_headers};

/// A record, and how it differs from its [`Received`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verbatim {
    /// The record, with empty values for nulls.
    pub received: Received,
    /// What `received` omits.
    pub omissions: Omissions,
}

/// A record's nulls, and its header names that are not UTF-8. Headers are identified by their positions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Omissions {
    /// Whether the key is null.
    pub has_null_key: bool,
    /// Whether the record is a tombstone.
    pub has_null_value: bool,
    null_headers: Vec<usize>,
    raw_names: BTreeMap<usize, Vec<u8>>,
}

impl Omissions {
    /// Guesses the omissions of a record of which only the [`Received`] is known.
    pub(crate) fn assumed(record: &Received) -> Self {
        let is_tombstone = record.headers.iter().any(|(name, _)| name == events::header::TOMBSTONE);
        Self { has_null_value: is_tombstone && record.payload.is_empty(), ..Self::default() }
    }

    /// Builds the headers of a copy. `headers` must be the record's first headers.
    pub(crate) fn restore(&self, headers: &[(String, Vec<u8>)], partition: Option<usize>) -> Headers {
        let Self { has_null_key, has_null_value, .. } = *self;
        let mut restored =
            Headers::from(Exact { timestamp_ms: None, partition, has_null_key, has_null_value });
        for (position, (name, value)) in headers.iter().enumerate() {
            let name = self.raw_names.get(&position).map_or(name.as_bytes(), Vec::as_slice);
            let is_null = self.null_headers.binary_search(&position).is_ok();
            restored = restored.with_nullable(name, (!is_null).then_some(value));
        }
        restored
    }
}

impl Verbatim {
    pub(crate) fn from_message(message: &BorrowedMessage<'_>) -> Self {
        let mut omissions = Omissions {
            has_null_key: message.key().is_none(),
            has_null_value: message.payload().is_none(),
            ..Omissions::default()
        };
        let mut headers = Vec::new();
        for (position, header) in message.headers().into_iter().flat_map(raw_headers::iter).enumerate() {
            let name = String::from_utf8_lossy(header.name).into_owned();
            if name.as_bytes() != header.name {
                omissions.raw_names.insert(position, header.name.to_owned());
            }
            if header.value.is_none() {
                omissions.null_headers.push(position);
            }
            headers.push((name, header.value.unwrap_or_default().to_owned()));
        }
        let received = Received {
            topic: message.topic().to_owned(),
            partition: message.partition(),
            offset: message.offset(),
            key: message.key().unwrap_or_default().to_owned(),
            payload: message.payload().unwrap_or_default().to_owned(),
            headers,
        };
        Self { received, omissions }
    }

    /// The size of the key, the value and the headers.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let headers: usize = self.header_pairs().map(|(name, value)| name.len() + value.len()).sum();
        self.key.len() + self.payload.len() + headers
    }
}

impl Deref for Verbatim {
    type Target = Received;

    fn deref(&self) -> &Received {
        &self.received
    }
}

impl Borrow<Received> for Verbatim {
    fn borrow(&self) -> &Received {
        self
    }
}
