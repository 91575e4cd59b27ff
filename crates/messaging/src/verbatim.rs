//! Keeps the parts of another producer's record that [`Received`] cannot express, so that a copy is faithful.

use std::{borrow::Borrow, collections::BTreeMap, ops::Deref};

use events::{Place, internal::RawRecord};
use rdkafka::{Message, message::BorrowedMessage};

use crate::{
    Headers, Received,
    raw_headers::{self, RawHeader},
    record::Exact,
};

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
        for RawHeader { name, value } in self.raw_headers(headers) {
            restored = restored.with_nullable(name, value);
        }
        restored
    }

    /// Returns the exact bytes of `record`, with only `headers`. Those must be the record's first headers.
    #[must_use]
    pub fn raw<'a>(&'a self, record: &'a Received, headers: &'a [(String, Vec<u8>)]) -> RawRecord<'a> {
        RawRecord {
            key: (!self.has_null_key).then_some(&record.key),
            value: (!self.has_null_value).then_some(&record.payload),
            header_names: self.raw_headers(headers).map(|header| header.name).collect(),
            header_values: self.raw_headers(headers).map(|header| header.value).collect(),
        }
    }

    /// An omission applies only if it fits the header, because reading a dead letter can move its headers.
    fn raw_headers<'a>(&'a self, headers: &'a [(String, Vec<u8>)]) -> impl Iterator<Item = RawHeader<'a>> {
        headers.iter().enumerate().map(|(position, (name, value))| {
            let raw_name = self.raw_names.get(&position).filter(|raw| String::from_utf8_lossy(raw) == *name);
            let is_null = value.is_empty() && self.null_headers.binary_search(&position).is_ok();
            RawHeader {
                name: raw_name.map_or(name.as_bytes(), Vec::as_slice),
                value: (!is_null).then_some(value),
            }
        })
    }
}

impl Verbatim {
    pub(crate) fn from_message(message: &BorrowedMessage<'_>) -> Self {
        let headers = message.headers().into_iter().flat_map(raw_headers::iter);
        let (header_names, header_values) = headers.map(|header| (header.name, header.value)).unzip();
        let place = Place {
            topic: message.topic().to_owned(),
            partition: message.partition(),
            offset: message.offset(),
        };
        Self::from_raw(
            place,
            RawRecord { key: message.key(), value: message.payload(), header_names, header_values },
        )
    }

    /// Copies the record that was read at `place`.
    #[must_use]
    pub fn from_raw(place: Place, record: RawRecord<'_>) -> Self {
        let mut omissions = Omissions {
            has_null_key: record.key.is_none(),
            has_null_value: record.value.is_none(),
            ..Omissions::default()
        };

        let mut headers = Vec::with_capacity(record.header_names.len());
        for (position, (raw_name, value)) in
            record.header_names.into_iter().zip(record.header_values).enumerate()
        {
            let name = String::from_utf8_lossy(raw_name).into_owned();
            if name.as_bytes() != raw_name {
                omissions.raw_names.insert(position, raw_name.to_owned());
            }
            if value.is_none() {
                omissions.null_headers.push(position);
            }
            headers.push((name, value.unwrap_or_default().to_owned()));
        }

        let received = Received {
            topic: place.topic,
            partition: place.partition,
            offset: place.offset,
            key: record.key.unwrap_or_default().to_owned(),
            payload: record.value.unwrap_or_default().to_owned(),
            headers,
        };
        Self { received, omissions }
    }

    /// The inverse of [`Self::from_raw`].
    #[must_use]
    pub fn raw(&self) -> RawRecord<'_> {
        self.omissions.raw(self, &self.headers)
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
