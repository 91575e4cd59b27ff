//! An exact, owned copy of a consumed record. The copy exposes no librdkafka type.

use events::{Place, header};
use rdkafka::{Message, message::BorrowedMessage};

use crate::{Headers, Record, layout::Predecessors, raw_headers};

/// A header of a [`Received`] record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    /// The name, in which invalid UTF-8 is replaced.
    pub name: String,
    /// The value, or `None` if it is null.
    pub value: Option<Vec<u8>>,
    /// The exact name, if it is not UTF-8.
    raw_name: Option<Box<[u8]>>,
}

impl Header {
    /// Copies a header.
    #[must_use]
    pub fn new(name: impl AsRef<[u8]>, value: Option<&[u8]>) -> Self {
        let raw_name = name.as_ref();
        let name = String::from_utf8_lossy(raw_name).into_owned();
        let raw_name = (name.as_bytes() != raw_name).then(|| raw_name.into());
        Self { name, value: value.map(<[u8]>::to_vec), raw_name }
    }

    /// The exact bytes of the name.
    #[must_use]
    pub fn raw_name(&self) -> &[u8] {
        self.raw_name.as_deref().unwrap_or(self.name.as_bytes())
    }

    /// The name and the value. A null value is returned as empty.
    #[must_use]
    pub fn pair(&self) -> (&str, &[u8]) {
        (&self.name, self.value.as_deref().unwrap_or_default())
    }
}

/// A record that was read from a topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Received {
    /// The topic that the record was read from.
    pub topic: String,
    /// The partition that the record was read from.
    pub partition: i32,
    /// The record's offset in its partition.
    pub offset: i64,
    /// The record's key. It is empty if it is null.
    pub key: Vec<u8>,
    /// The record's value. It is empty if it is null.
    pub payload: Vec<u8>,
    /// Whether the key is null.
    pub has_null_key: bool,
    /// Whether the value is null, which makes the record a tombstone.
    pub has_null_value: bool,
    /// The record's headers, in order.
    pub headers: Vec<Header>,
}

impl Received {
    /// Copies the record that was read at `place`. Each header is a name and a value. `None` means null.
    pub fn new<'a>(
        place: Place,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl IntoIterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) -> Self {
        Self {
            topic: place.topic,
            partition: place.partition,
            offset: place.offset,
            key: key.unwrap_or_default().to_owned(),
            payload: value.unwrap_or_default().to_owned(),
            has_null_key: key.is_none(),
            has_null_value: value.is_none(),
            headers: headers.into_iter().map(|(name, value)| Header::new(name, value)).collect(),
        }
    }

    pub(crate) fn from_message(message: &BorrowedMessage<'_>) -> Self {
        let topic = message.topic().to_owned();
        let place = Place { topic, partition: message.partition(), offset: message.offset() };
        let headers = message.headers().into_iter().flat_map(raw_headers::iter);
        Self::new(place, message.key(), message.payload(), headers)
    }

    /// Builds an exact copy of the key and the value, with exact copies of `headers`, to send to `topic`.
    pub(crate) fn copy<'a>(&'a self, topic: &'a str, headers: &[Header]) -> Record<'a> {
        let headers = headers.iter().fold(Headers::default(), |all, header| {
            all.with_nullable(header.raw_name(), header.value.as_deref())
        });
        Record {
            has_null_key: self.has_null_key,
            has_null_value: self.has_null_value,
            ..Record::new(topic, &self.key, &self.payload, headers)
        }
    }

    /// The key, or `None` if it is null.
    #[must_use]
    pub fn nullable_key(&self) -> Option<&[u8]> {
        (!self.has_null_key).then_some(&self.key)
    }

    /// The value, or `None` if it is null.
    #[must_use]
    pub fn nullable_value(&self) -> Option<&[u8]> {
        (!self.has_null_value).then_some(&self.payload)
    }

    /// The size of the key, the value and the headers.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let headers: usize = self.header_pairs().map(|(name, value)| name.len() + value.len()).sum();
        self.key.len() + self.payload.len() + headers
    }

    /// Iterates over the headers in the form that `Envelope::from_headers` takes.
    pub fn header_pairs(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.headers.iter().map(Header::pair)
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

    /// The position at which the record was first dead-lettered, if it was redriven. The inbox has its hold there.
    ///
    /// This differs from [`Self::first_place`] after the topic was recreated. The position is then one of the deleted
    /// topic, and can be after the record's own. The next redrive appends a second `redriven-from` header, which orders
    /// the record in the new topic. The first header therefore identifies the hold, and the last one gives the order.
    #[must_use]
    pub fn redriven_from(&self) -> Option<Place> {
        redrives(&self.headers, &self.topic, self.partition).flatten().next()
    }

    /// The last `outbox-after` header, if it is valid.
    #[must_use]
    pub fn predecessors(&self) -> Option<Predecessors> {
        let last = self.headers.iter().rfind(|one| one.name == header::AFTER)?;
        std::str::from_utf8(last.value.as_ref()?).ok()?.parse().ok()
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
pub(crate) fn first_place(headers: &[Header], current: Place) -> Place {
    let latest = redrives(headers, &current.topic, current.partition).last().flatten();
    latest.filter(|first| first.offset < current.offset).unwrap_or(current)
}

/// Parses each `redriven-from` header. An entry is `None` unless it is a position in the given partition.
fn redrives(headers: &[Header], topic: &str, partition: i32) -> impl Iterator<Item = Option<Place>> {
    headers.iter().filter(|one| one.name == header::REDRIVEN_FROM).map(move |one| {
        let place: Place = std::str::from_utf8(one.value.as_ref()?).ok()?.parse().ok()?;
        (place.topic == topic && place.partition == partition).then_some(place)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the offsets of `first_place` and `redriven_from` for a record at `orders/0/5`.
    fn offsets(redrives: &[&str]) -> (i64, Option<i64>) {
        let headers = redrives.iter().map(|from| (header::REDRIVEN_FROM.as_bytes(), Some(from.as_bytes())));
        let record = Received::new("orders/0/5".parse().unwrap(), None, None, headers);
        (record.first_place().offset, record.redriven_from().map(|from| from.offset))
    }

    #[test]
    fn first_redrive_identifies_the_hold_and_the_last_gives_the_order() {
        assert_eq!(offsets(&[]), (5, None));
        assert_eq!(offsets(&["orders/0/3"]), (3, Some(3)));
        assert_eq!(offsets(&["orders/0/100"]), (5, Some(100)));
        assert_eq!(offsets(&["orders/0/100", "orders/0/3"]), (3, Some(100)));
        assert_eq!(offsets(&["mirrored/0/1"]), (5, None));
        assert_eq!(offsets(&["mirrored/0/1", "orders/0/3"]), (3, Some(3)));
    }
}
