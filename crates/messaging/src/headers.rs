//! A record's headers, as the client takes them.

use rdkafka::message::{Header, OwnedHeaders};

/// As many as a relay sends; more find room, too.
const USUAL: usize = 8;

/// A record's headers, in order. Copied once, when they are added, since a batch has tens of thousands.
#[derive(Debug, Clone, Default)]
pub struct Headers {
    list: Option<OwnedHeaders>,
    bytes: usize,
    /// With the tombstone header, an empty value is sent as null.
    pub(crate) is_tombstone: bool,
}

impl Headers {
    /// The same, and one more at the end.
    #[must_use]
    pub fn with(self, name: &str, value: impl AsRef<[u8]>) -> Self {
        let value = value.as_ref();
        let list = self.list.unwrap_or_else(|| OwnedHeaders::new_with_capacity(USUAL));
        Self {
            list: Some(list.insert(Header { key: name, value: Some(value) })),
            bytes: self.bytes + name.len() + value.len(),
            is_tombstone: self.is_tombstone || name == events::header::TOMBSTONE,
        }
    }

    /// How long names and values are together.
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
