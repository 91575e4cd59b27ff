//! Reads the range and its look-back into a temporary file, in which the copies of an event share a bucket.
//!
//! The **look-back** is the part before the range that can hold the first copy of one of its events, or an event that
//! the consumer applied after `--since`.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    time::{Duration, Instant, SystemTime},
};

use events::{Place, header};
use messaging::{Offsets, Received, reader::RangeReader};
use serde::{Deserialize, Serialize};
use tokio_postgres::Client;
use uuid::Uuid;

use super::{Replay, discards::Discards, ids::Candidates, range::Range};
use crate::{
    Result,
    connection::begin_search,
    consumers::preconditions::read_failure,
    error::Context,
    spool::Spool,
    timestamp::{self, unix_ms},
    verify::{Matching, inbox::event_type},
};

/// Allows for the difference between the clocks of Postgres and of the publishers.
const CLOCK_MARGIN: Duration = Duration::from_mins(5);
/// This many records before the look-back show whether the consumer was still behind there at `--since`.
const SAMPLED_RECORDS: i64 = 200;
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A receiver's waiting events are looked up by their ids instead, because there can be many.
const HOLDS: &str = "
    select topic, partition, record_offset from dead_letter_waits where consumer = $1
    except
    select topic, partition, record_offset from inbox_waiting where consumer = $1";

/// One record of an event.
#[derive(Serialize, Deserialize)]
pub(super) struct EventCopy {
    /// The index in [`Replay::topics`].
    pub(super) topic: usize,
    pub(super) partition: i32,
    pub(super) offset: i64,
    /// Lower than `offset` if the record was redriven.
    pub(super) first_offset: i64,
    /// The ids that the consumer may have stored. The first one identifies the event.
    pub(super) ids: Vec<Uuid>,
    pub(super) outbox_id: Option<i64>,
    pub(super) event_type: String,
    /// Whether the record has a selected key, and precedes `--until`.
    pub(super) is_selected: bool,
    /// Whether the consumer ignores the record's type, or holds it behind a dead letter.
    pub(super) needs_no_id: bool,
    pub(super) discarded_at: Vec<SystemTime>,
}

/// What a selected record's header `outbox-after` says: its key has earlier records in `partition`, before `end`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Move {
    pub(super) topic: usize,
    pub(super) partition: i32,
    pub(super) end: i64,
    pub(super) to_partition: i32,
}

/// The result of reading.
pub(super) struct Scan {
    pub(super) copies: Spool<EventCopy>,
    pub(super) records: u64,
    /// Each move, with the offset of the first record that names it. There are a few for each change of the count.
    pub(super) moves: BTreeMap<Move, i64>,
    /// The record ids of the discarded records.
    pub(super) discarded_records: BTreeSet<Uuid>,
    /// The range's records that have no id and were not discarded, by topic.
    pub(super) without_id: BTreeMap<usize, u64>,
}

impl Scan {
    pub(super) async fn read(replay: &Replay<'_>, client: &mut Client, range: &Range) -> Result<Self> {
        let (starts, ends) = (range.log_starts(), range.ends());
        let mut reader = Reader::new(replay, client, range, count(&starts, &ends)).await?;

        for (number, topic) in replay.topics.iter().enumerate() {
            let oldest = reader.read(number, &range.from, &ends, "the range").await?;

            let time = oldest.checked_sub(CLOCK_MARGIN).map_or(0, unix_ms);
            let look_back = replay.profile.group.at_time(std::slice::from_ref(topic), time).await?;
            let look_back = look_back.zip(&range.from, i64::min).zip(&starts, i64::max);
            let look_back = reader.extend_over_lag(client, topic, look_back).await?;
            reader.read(number, &look_back, &range.from, "earlier records").await?;
        }

        for key in reader.unseen_keys {
            (replay.progress)(&format!("warning: --key {} selects no event", String::from_utf8_lossy(key)));
        }
        Ok(reader.scan)
    }
}

struct Reader<'a> {
    replay: &'a Replay<'a>,
    range: &'a Range,
    matching: Matching,
    keys: HashSet<&'a [u8]>,
    /// The keys without a selected record in the range so far.
    unseen_keys: BTreeSet<&'a [u8]>,
    discards: Discards,
    holds: HashSet<Place>,
    scan: Scan,
}

impl<'a> Reader<'a> {
    async fn new(replay: &'a Replay<'a>, client: &Client, range: &'a Range, retained: u64) -> Result<Self> {
        let Replay { request, profile, .. } = replay;
        let mut matching =
            profile.watch.as_ref().map(|watch| Matching::of(&watch.registration)).unwrap_or_default();
        if let Some(name) = &request.id_header {
            matching.id_headers = vec![name.clone()];
        }
        matching.ignored_types.extend(request.ignored_types.iter().cloned());

        let session = replay.session(client);
        let mut holds = HashSet::new();
        for row in session.query(HOLDS, &[]).await? {
            let (topic, partition) = (row.try_get("topic")?, row.try_get("partition")?);
            holds.insert(Place { topic, partition, offset: row.try_get("record_offset")? });
        }

        let scan = Scan {
            copies: Spool::new(retained)?,
            records: 0,
            moves: BTreeMap::new(),
            discarded_records: BTreeSet::new(),
            without_id: BTreeMap::new(),
        };
        let keys = request.keys.iter().map(String::as_bytes).collect();
        let unseen_keys = request.keys.iter().map(String::as_bytes).collect();
        let discards = Discards::read(session, &replay.topics).await?;
        Ok(Self { replay, range, matching, keys, unseen_keys, discards, holds, scan })
    }

    /// Returns a time before which no selected event among these records was published. It is at most `--since`.
    async fn read(&mut self, number: usize, from: &Offsets, to: &Offsets, what: &str) -> Result<SystemTime> {
        let replay = self.replay;
        let topic = &replay.topics[number];
        let total = count(from, &Offsets::from_iter(to.iter().filter(|(name, ..)| *name == topic.as_str())));
        if total > 0 {
            (replay.progress)(&format!("{topic}: reading {what}, {total} offset(s)"));
        }

        let mut oldest = replay.request.since;
        let mut done = 0;
        let mut reported = Instant::now();
        let mut reader = RangeReader::new(replay.kafka, topic, from, to);
        while let Some(records) = reader.next_batch().await.context(read_failure(topic))? {
            for record in &records {
                if self.is_selected(record) {
                    oldest = oldest.min(earliest_publication(record));
                }
                self.add(number, record)?;
            }

            done += records.len();
            if reported.elapsed() > PROGRESS_INTERVAL {
                (replay.progress)(&format!("{topic}: read {done} of {total}"));
                reported = Instant::now();
            }
        }
        Ok(oldest)
    }

    fn is_selected(&self, record: &Received) -> bool {
        let has_key =
            self.keys.is_empty() || record.nullable_key().is_some_and(|key| self.keys.contains(key));
        has_key && record.offset < self.range.until.get(&record.topic, record.partition)
    }

    fn add(&mut self, topic: usize, record: &Received) -> Result<()> {
        let first_place = record.first_place();
        let is_selected = self.is_selected(record);
        let is_in_range = record.offset >= self.range.from.get(&record.topic, record.partition);
        if is_selected
            && is_in_range
            && let Some(key) = record.nullable_key()
        {
            self.unseen_keys.remove(key);
        }

        let discarded_at = self.discards.times(record);
        if !discarded_at.is_empty() {
            self.scan.discarded_records.insert(inbox::discarded::record_id(
                &first_place,
                &record.key,
                &record.payload,
            ));
        }

        let ids = Vec::from_iter(self.matching.ids(record));
        let needs_no_id = self.matching.ignores(record) || self.holds.contains(&first_place);
        let Some(&id) = ids.first() else {
            if is_in_range && discarded_at.is_empty() && !needs_no_id {
                *self.scan.without_id.entry(topic).or_default() += 1;
            }
            return Ok(());
        };

        // A redriven copy repeats the header of its first record.
        if is_selected && first_place.offset == record.offset {
            let predecessors = record.predecessors_in(self.range.topic_id(&record.topic));
            for (partition, end) in predecessors.into_iter().flat_map(|header| header.ends) {
                let first =
                    self.scan.moves.entry(Move { topic, partition, end, to_partition: record.partition });
                first.and_modify(|first| *first = record.offset.min(*first)).or_insert(record.offset);
            }
        }

        let copy = EventCopy {
            topic,
            partition: record.partition,
            offset: record.offset,
            first_offset: first_place.offset,
            ids,
            outbox_id: record.outbox_id(),
            event_type: format!("{:.100}", event_type(record)),
            is_selected,
            needs_no_id,
            discarded_at,
        };
        self.scan.records += 1;
        self.scan.copies.add(id, &copy)
    }

    /// Moves the look-back's start back, in growing steps, while the records before it were applied after `--since`.
    async fn extend_over_lag(&self, client: &mut Client, topic: &str, mut start: Offsets) -> Result<Offsets> {
        let log_starts = self.range.log_starts();
        let mut lagging = BTreeSet::from_iter(start.iter().map(|(_, partition, _)| partition));
        let mut step = SAMPLED_RECORDS;

        while !lagging.is_empty() {
            let back = |start: &Offsets, lagging: &BTreeSet<i32>, distance: i64| -> Offsets {
                let moved = |(_, partition, offset): (&str, i32, i64)| {
                    let distance = if lagging.contains(&partition) { distance } else { 0 };
                    (topic, partition, (offset - distance).max(log_starts.get(topic, partition)))
                };
                start.iter().map(moved).collect()
            };

            let mut sample = Candidates::default();
            let sampled = back(&start, &lagging, SAMPLED_RECORDS);
            let mut reader = RangeReader::new(self.replay.kafka, topic, &sampled, &start);
            while let Some(records) = reader.next_batch().await.context(read_failure(topic))? {
                for record in &records {
                    sample.add(
                        record.partition,
                        record.outbox_id(),
                        &Vec::from_iter(self.matching.ids(record)),
                    );
                }
            }

            let tx = begin_search(client).await?;
            let stored = sample.stored(self.replay.session(tx.client())).await?;
            tx.commit().await?;

            let since = self.replay.request.since;
            lagging.retain(|partition| {
                stored.get(partition).is_some_and(|rows| rows.iter().any(|row| row.processed_at >= since))
            });
            start = back(&start, &lagging, step);
            step = step.saturating_mul(4);
        }
        Ok(start)
    }
}

/// No copy of an event is older than its outbox row. Without that header, a copy can be anywhere in the log.
fn earliest_publication(record: &Received) -> SystemTime {
    let created_at = record.header(header::CREATED_AT).and_then(|text| timestamp::parse(text).ok());
    created_at.unwrap_or(SystemTime::UNIX_EPOCH)
}

/// The number of offsets before `to`, in its partitions.
fn count(from: &Offsets, to: &Offsets) -> u64 {
    to.iter().map(|(topic, partition, end)| (end - from.get(topic, partition)).max(0) as u64).sum()
}
