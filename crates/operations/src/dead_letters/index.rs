//! Finds the unresolved dead letters of a topic. Only a small [`Entry`] for each stays in memory.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    time::{SystemTime, UNIX_EPOCH},
};

use database::Decider;
use events::{EventId, header};
use inbox::{
    Parameters, Session,
    holds::{Rank, original_offset},
    reasons::{ID_IN_REASON, is_blocked_reason},
};
use messaging::{KafkaOptions, Offsets, Received, dead_letter::DeadLetter, reader::RangeReader};
use tokio_postgres::{Client, Row, types::Type};

use super::{
    Subscription,
    letter::{SKIPPED_REASON, envelope},
    replacement::with_decisions,
};
use crate::{
    Result,
    error::Context,
    ranges::{self, whole_topic},
    spool::hash,
    timestamp,
    verify::inbox::NumberedIds,
};

/// The maximum number of dead letters to pass to one redrive. If the process crashes during that call, the
/// next redrive may send all of them again.
pub(crate) const REDRIVE_BATCH: usize = 500;
const BATCH_BYTES: usize = 8 << 20;

/// Returns the positions in the arrays, counted from 0, of the dead letters that were redriven or discarded.
const DECIDED: &str = "
    select array(select number - 1
                   from unnest($2, $3, $4) with ordinality as letter (partition, record_offset, origin, number)
                   join decisions using (partition, record_offset, origin))";

const RECORD_HEALED: &str = "
    insert into dead_letter_decisions (action, topic, partition, record_offset, origin, by_whom, why)
    values ('release', $1, $2, $3, $4, $5, $6)";

const HOLDS: &str =
    "select partition, record_offset from dead_letter_waits where (consumer, topic) = ($1, $2)";

/// Where a record was first published in the event topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) partition: i32,
    pub(super) offset: i64,
}

pub(super) fn positions(holds: &[Row]) -> Result<BTreeSet<Position>> {
    holds
        .iter()
        .map(|row| {
            let offset = original_offset(row.try_get("record_offset")?);
            Ok(Position { partition: row.try_get("partition")?, offset })
        })
        .collect()
}

/// Returns the records of the event topic `topic` that hold their keys. A receiver's waiting events are among them.
pub(super) async fn holds(session: Session<'_>, topic: &str) -> Result<BTreeSet<Position>> {
    positions(&session.query(HOLDS, &[(&topic, Type::TEXT)]).await?)
}

/// What all dead letters of one record have in common. The derived order is the order for a redrive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Identity {
    pub(super) rank: Rank,
    /// Hashes of the key and the value. The position is not enough, because it comes from a header.
    pub(super) key: u64,
    value: u64,
}

/// The latest dead letter of a record.
#[derive(Clone, Copy)]
pub struct Entry {
    pub(super) identity: Identity,
    pub(crate) event: Option<EventId>,
    pub(super) partition: i32,
    pub(super) offset: i64,
    origin_offset: i64,
    bytes: u32,
    pub(super) attempts: u32,
    /// The time of the failure, which a renewal does not change.
    pub(super) written_at: SystemTime,
    /// Only Brew's own events have this time.
    pub(super) created_at: Option<SystemTime>,
    /// Whether the record only waits behind an earlier dead letter.
    pub(super) is_blocked: bool,
    /// Whether the console wrote it, because the consumer had skipped the record.
    pub(super) was_skipped: bool,
}

impl Entry {
    fn new(letter: &DeadLetter, bytes: usize) -> Self {
        let DeadLetter { received, origin, first_place, .. } = letter;
        Self {
            identity: Identity {
                rank: Rank::new(first_place, received.partition_count()),
                key: hash(&received.key),
                value: hash(&received.payload),
            },
            event: envelope(letter).map(|event| event.event_id),
            partition: received.partition,
            offset: received.offset,
            origin_offset: origin.offset,
            bytes: bytes as u32,
            attempts: 1,
            written_at: timestamp::parse(&letter.at).unwrap_or(UNIX_EPOCH),
            created_at: received.header(header::CREATED_AT).and_then(|time| timestamp::parse(time).ok()),
            is_blocked: is_blocked_reason(&letter.reason),
            was_skipped: letter.reason.starts_with(SKIPPED_REASON),
        }
    }

    pub(super) fn first_position(&self) -> Position {
        Position { partition: self.identity.rank.partition, offset: self.identity.rank.offset }
    }

    pub(super) fn was_redriven(&self) -> bool {
        self.origin_offset != self.identity.rank.offset
    }

    /// A hash that a dead letter shares only with its renewed copies. Without a time, a copy looks like a new failure.
    fn fingerprint(&self) -> Option<u64> {
        (self.written_at != UNIX_EPOCH).then(|| hash((self.identity, self.origin_offset, self.written_at)))
    }

    /// Whether this dead letter is newer than `next`, which has the same record and was read later.
    ///
    /// The dead letters of a record without a key can be in different partitions, and arrive out of order. A retry of
    /// a waiting event does not change the origin, so then only the times show the order.
    fn is_newer_than(&self, next: &Self) -> bool {
        if self.origin_offset == next.origin_offset {
            self.partition != next.partition && self.written_at > next.written_at
        } else {
            self.origin_offset > next.origin_offset
        }
    }

    /// The dead letter's position, as `partition:offset`.
    pub fn position(&self) -> String {
        format!("{}:{}", self.partition, self.offset)
    }

    /// Whether the record's key is `key`.
    pub fn has_key(&self, key: &[u8]) -> bool {
        self.identity.key == hash(key)
    }
}

/// Divides `entries` into batches whose dead letters fit into memory.
pub fn batches(mut entries: &[Entry]) -> impl Iterator<Item = &[Entry]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = entries.iter().take(REDRIVE_BATCH).take_while(|entry| {
            bytes += entry.bytes as usize;
            bytes <= BATCH_BYTES
        });
        let count = fitting.count().max(1);
        entries.split_off(..count)
    })
}

/// The result of [`read`].
#[derive(Default)]
pub(crate) struct Index {
    pub(crate) unresolved: Vec<Entry>,
    /// The number of records that lack the headers of a dead letter.
    pub(super) ignored: usize,
    /// A checker's dead letters that only their events' ids in the inbox resolve.
    pub(crate) healed: Vec<Healed>,
    /// The renewed copies that only a decision about their originals resolves.
    pub(super) late_copies: Vec<Healed>,
    /// The ends of the topic, if some of its records are neither unresolved nor decided, and so may need marks.
    pub(super) ends_to_mark: Option<Offsets>,
}

/// A dead letter that is resolved without a decision of its own.
pub(crate) struct Healed {
    partition: i32,
    offset: i64,
    origin: String,
}

impl Healed {
    /// Stores that this record of the dead letter topic `topic` is resolved.
    pub(crate) async fn record(&self, client: &Client, topic: &str, decider: Decider<'_>) -> Result<()> {
        let values: &Parameters<'_> = &[
            (&topic, Type::TEXT),
            (&self.partition, Type::INT4),
            (&self.offset, Type::INT8),
            (&self.origin, Type::TEXT),
            (&decider.who, Type::TEXT),
            (&decider.why, Type::TEXT),
        ];
        client.query_typed(RECORD_HEALED, values).await?;
        Ok(())
    }
}

/// Returns the unresolved dead letters of `subscription`, in the order of their original records.
///
/// Only a record's latest dead letter counts. An earlier one is a duplicate, or its redrive has failed again.
///
/// A receiver's event can commit late, and a blocked event can follow its predecessor without a redrive. Such a dead
/// letter is resolved once its event is in the inbox, and it no longer holds its key.
pub(crate) async fn read(
    client: &Client,
    kafka: &KafkaOptions,
    subscription: &Subscription,
) -> Result<Index> {
    let topic = subscription.dead_letter_topic();
    let mut all_ignored = 0;
    let mut healed = Vec::new();
    let mut unresolved = BTreeMap::<Identity, Entry>::new();
    let mut late_copies = Vec::new();
    let mut decided_fingerprints = HashSet::<u64>::new();
    let mut decided_count = 0;
    let mut is_shared = false;
    let retained = ranges::retained(kafka, &topic).await?;
    let mut reader = RangeReader::new(kafka, &topic, &retained.start, &retained.end);
    let session = Session::new(client, &subscription.consumer);
    let holds = holds(session, &subscription.topic).await?;

    while let Some(records) = reader.next_batch().await? {
        let Parsed { entries, origins, healing, ignored, has_other_consumer } = parse(records, subscription);
        all_ignored += ignored;
        is_shared |= has_other_consumer;
        let applied = healing.in_inbox(session).await?;
        let partitions: Vec<i32> = entries.iter().map(|entry| entry.partition).collect();
        let offsets: Vec<i64> = entries.iter().map(|entry| entry.offset).collect();
        let values: &Parameters<'_> = &[
            (&topic, Type::TEXT),
            (&partitions, Type::INT4_ARRAY),
            (&offsets, Type::INT8_ARRAY),
            (&origins, Type::TEXT_ARRAY),
        ];
        let decided = client.query_typed_one(&with_decisions(DECIDED), values).await;
        let decided: Vec<i64> = decided.context("failed to read decisions")?.try_get(0)?;
        let decided = BTreeSet::from_iter(decided);
        decided_count += decided.len();

        for (number, (entry, origin)) in (0_i32..).zip(entries.into_iter().zip(origins)) {
            let has_healed = applied.contains(&number) && !holds.contains(&entry.first_position());
            let is_decided = decided.contains(&i64::from(number));
            if entry.fingerprint().is_some_and(|own| decided_fingerprints.contains(&own)) {
                let copy = Healed { partition: entry.partition, offset: entry.offset, origin };
                late_copies.extend((!is_decided).then_some(copy));
                continue;
            }
            decided_fingerprints.extend(entry.fingerprint().filter(|_| is_decided));

            if has_healed && !is_decided && entry.was_skipped {
                healed.push(Healed { partition: entry.partition, offset: entry.offset, origin });
            }
            if !has_healed && !is_decided {
                unresolved.insert(entry.identity, entry);
            } else if unresolved.get(&entry.identity).is_some_and(|open| !open.is_newer_than(&entry)) {
                unresolved.remove(&entry.identity);
            }
        }
    }
    if unresolved.values().any(Entry::was_redriven) {
        count_attempts(&mut unresolved, whole_topic(kafka, &topic).await?, subscription).await?;
    }

    // A mark on another consumer's dead letter would hide its loss.
    let offsets: i64 =
        retained.end.zip(&retained.start, |end, start| end - start).iter().map(|(.., count)| count).sum();
    let needs_marks = !is_shared && offsets > (unresolved.len() + decided_count) as i64;
    Ok(Index {
        unresolved: unresolved.into_values().collect(),
        ignored: all_ignored,
        healed,
        late_copies,
        ends_to_mark: needs_marks.then_some(retained.end),
    })
}

/// This is a second pass, because the first one forgets each dead letter that was redriven.
async fn count_attempts(
    unresolved: &mut BTreeMap<Identity, Entry>,
    mut reader: RangeReader,
    subscription: &Subscription,
) -> Result<()> {
    let mut counted = BTreeMap::new();
    while let Some(records) = reader.next_batch().await? {
        for Entry { identity, origin_offset, .. } in parse(records, subscription).entries {
            if let Some(latest) = unresolved.get_mut(&identity)
                && origin_offset < latest.origin_offset
                && counted.insert(identity, origin_offset) != Some(origin_offset)
            {
                latest.attempts += 1;
            }
        }
    }
    Ok(())
}

#[derive(Default)]
struct Parsed {
    entries: Vec<Entry>,
    origins: Vec<String>,
    /// The ids of the entries whose events can be applied without a redrive.
    healing: NumberedIds,
    ignored: usize,
    has_other_consumer: bool,
}

fn parse(records: Vec<Received>, subscription: &Subscription) -> Parsed {
    let mut parsed = Parsed::default();
    for record in records {
        let place = record.place();
        let bytes = record.bytes();
        match DeadLetter::read(record) {
            // The consumer `b.c` of the topic `a` has the same dead letter topic as the consumer `c` of `a.b`.
            Some(letter) if letter.consumer != subscription.consumer && letter.names_its_topic() => {
                parsed.has_other_consumer = true;
            }
            Some(letter) => {
                let entry = Entry::new(&letter, bytes);
                if let Some(EventId(id)) = entry.event
                    && (entry.is_blocked || letter.reason.ends_with(&format!("{ID_IN_REASON}{id}")))
                {
                    parsed.healing.push(parsed.entries.len() as i32, letter.received.outbox_id(), id);
                }
                parsed.entries.push(entry);
                parsed.origins.push(letter.origin.to_string());
            }
            None => {
                tracing::warn!(%place, "skipping a record that is not a Brew dead letter");
                parsed.ignored += 1;
            }
        }
    }
    parsed
}
