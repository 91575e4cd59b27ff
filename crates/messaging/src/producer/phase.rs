//! What of a batch is sent together, and what came of it.

use std::collections::{BTreeMap, BTreeSet};

use events::topic;
use tokio::time::Instant;

use super::{Ack, Producer, ProducerFailure, Record, RefusedReason, TopicPartition};

/// What the broker adds to a record, generously.
const OVERHEAD_BYTES: usize = 1024;

/// Records that are sent together, and acknowledged before the next.
#[derive(Debug)]
pub(super) struct Phase {
    /// Their positions in the batch.
    pub(super) positions: Vec<usize>,
    /// Each is alone in its partition, and so in its request.
    pub(super) alone: bool,
    /// What cannot be sent, in the whole batch.
    pub(super) refused: Vec<(usize, RefusedReason)>,
}

impl Producer {
    /// Chooses the records to send next. A partition is **cold** if this producer has had no recent ack from it. The
    /// first record of each cold partition goes alone, and all others follow once none is cold. A rejected record holds
    /// back later records with its key, on every topic.
    pub(super) fn next_phase(
        &self,
        records: &[Record<'_>],
        places: &[Option<TopicPartition>],
        (acks, faults): (&[Option<Ack>], &BTreeMap<usize, RefusedReason>),
        began: Instant,
    ) -> Phase {
        let mut held: BTreeSet<&[u8]> = BTreeSet::new();
        let mut going_first: BTreeSet<TopicPartition> = BTreeSet::new();
        let (mut first, mut rest, mut refused) = (Vec::new(), Vec::with_capacity(records.len()), Vec::new());
        let away = self.away(began);
        for (position, (record, place)) in records.iter().zip(places).enumerate() {
            if acks[position].is_some() || !held.is_empty() && held.contains(record.key) {
                continue;
            }
            let known = if faults.is_empty() { None } else { faults.get(&position).cloned() };
            let sendable = known.map_or_else(|| self.sendable(record, *place), Err).and_then(|place| {
                match away.get(&(record.topic, place.partition)) {
                    Some(why) => Err(RefusedReason::PartitionAway(why)),
                    None => Ok(place),
                }
            });
            match sendable {
                Ok(place) if self.is_cold(place, began) && going_first.insert(place) => first.push(position),
                Ok(_) => rest.push(position),
                Err(reason) => {
                    refused.push((position, reason));
                    held.insert(record.key);
                }
            }
        }
        if !first.is_empty() {
            return Phase { positions: first, alone: true, refused };
        }
        // One partition after the other, or it begins with a small request to each. Stable, and a key has one place.
        rest.sort_by_key(|position| places.get(*position));
        Phase { positions: rest, alone: false, refused }
    }

    /// Notes which partitions gave no answer to the record that was sent there alone.
    pub(super) fn left_behind(
        &mut self,
        sent: &[usize],
        places: &[Option<TopicPartition>],
        acks: &[Option<Ack>],
    ) -> Option<ProducerFailure> {
        let mut behind = None;
        for position in sent {
            match (places[*position], acks[*position]) {
                (Some(place), None) if self.acks.give_up(*position) => {
                    self.fell_silent(place, "no response");
                    behind = Some(ProducerFailure::Silent);
                }
                (Some(place), Some(_)) => self.answered(place),
                _ => {}
            }
        }
        behind
    }

    /// Finds the records by whose own fault a request failed: it fails whole for one record in it, so that one is known
    /// where no other of its partition failed with it. A partition where nobody may write is left alone.
    pub(super) fn blame(
        &mut self,
        places: &[Option<TopicPartition>],
        faults: &mut BTreeMap<usize, RefusedReason>,
    ) {
        let mut failed: BTreeMap<TopicPartition, Vec<(usize, ProducerFailure)>> = BTreeMap::new();
        for (position, failure) in self.acks.failed() {
            if let Some(place) = places[position] {
                failed.entry(place).or_default().push((position, failure));
            }
        }
        for (place, failed) in failed {
            match failed.as_slice() {
                [(position, ProducerFailure::BadRecord(why))] => {
                    faults.insert(*position, RefusedReason::Rejected(why.clone()));
                }
                [(_, ProducerFailure::Unauthorized(_)), ..] => self.fell_silent(place, "not authorized"),
                _ => {}
            }
        }
    }

    pub(super) fn is_cold(&self, place: TopicPartition, now: Instant) -> bool {
        self.one_by_one || !self.topics.is_warm(place, now)
    }

    pub(super) fn sendable(
        &self,
        record: &Record<'_>,
        place: Option<TopicPartition>,
    ) -> Result<TopicPartition, RefusedReason> {
        let bytes = record.bytes() + OVERHEAD_BYTES;
        if bytes > self.options.max_message_bytes {
            return Err(RefusedReason::TooLarge { bytes, limit: self.options.max_message_bytes });
        }
        place.ok_or_else(|| match topic::is_name(record.topic) {
            true => RefusedReason::UnknownTopic,
            false => RefusedReason::TopicName,
        })
    }
}
