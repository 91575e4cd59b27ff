//! A record on its way to the handler.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{Arc, LazyLock},
    time::SystemTime,
};

use events::{DecodeError, Envelope};
use inbox::waiting::key_text;
use messaging::{Received, TopicPartition};
use uuid::Uuid;

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A partition that is assigned to this receiver.
pub(crate) type Partition = Arc<TopicPartition>;

/// A hash of a topic and a key. A collision only makes two keys wait for each other's requests.
pub(crate) type KeyHash = u64;

#[derive(Clone, Copy)]
pub(crate) struct WaitingRow {
    pub(crate) id: i64,
    pub(crate) revision: i32,
}

pub(crate) struct Event {
    pub(crate) record: Received,
    /// `None` if the record has no valid id.
    pub(crate) id: Option<Uuid>,
    /// `None` if the record's key is null.
    pub(crate) key: Option<String>,
    pub(crate) key_hash: KeyHash,
    pub(crate) generation: SystemTime,
    /// The count in the record's `outbox-after` header, or 0.
    pub(crate) partition_count: i32,
    pub(crate) first_offset: i64,
    /// `None` if the record comes from Kafka.
    pub(crate) row: Option<WaitingRow>,
}

impl Event {
    pub(crate) fn new(record: Received, generation: SystemTime, id_header: &'static str) -> Self {
        let first_offset = record.first_place().offset;
        let key = (!record.has_null_key).then(|| key_text(&record.key, record.aggregate()));
        // A record without a key has no order, so its position replaces the key.
        let position = key.is_none().then_some((record.partition, first_offset));

        Self {
            id: envelope(&record, id_header).ok().map(|envelope| envelope.event_id.0),
            key_hash: HASHER.hash_one((&record.topic, &key, position)),
            key,
            generation,
            partition_count: 0,
            first_offset,
            row: None,
            record,
        }
    }

    /// The id whose presence in the inbox settles the event. A replay stores one for a discarded record that has none.
    pub(crate) fn id_to_check(&self) -> Option<Uuid> {
        let record = &self.record;
        let record_id = || inbox::discarded::record_id(&record.first_place(), &record.key, &record.payload);
        self.id.or_else(|| self.row.is_none().then(record_id))
    }
}

pub(crate) fn envelope(record: &Received, id_header: &'static str) -> Result<Envelope, DecodeError> {
    inbox::envelope_by_event_id(id_header, |name| record.header(name), record.aggregate())
}
