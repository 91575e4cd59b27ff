//! Decides which events of the range are replayed, and deletes their ids.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Instant, SystemTime},
};

use events::Place;
use messaging::{Offsets, TopicPartition, reader::first_timestamps};
use tokio_postgres::Client;
use uuid::Uuid;

use super::{
    Counts, Replay, Report, discards,
    ids::{self, Candidates},
    range::Range,
    row::History,
    scan::{EventCopy, Move, PROGRESS_INTERVAL, Scan},
};
use crate::Result;

/// The events that one statement looks up or deletes.
const BATCH_EVENTS: usize = 10_000;
const LISTED_TYPES: usize = 10;

/// What the consumer's database has about an event.
#[derive(Clone, Copy)]
enum State {
    Stored(SystemTime),
    /// An earlier replay has deleted the id.
    Awaited,
    Waiting,
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Replayed,
    Unselected,
    Discarded,
    Earlier,
    NotApplied,
    Unrecorded,
    /// The event must not be applied, but no id in the inbox would keep the consumer from it.
    Unprotected,
}

/// The findings in one topic.
#[derive(Default)]
struct Findings {
    counts: Counts,
    /// The first offset of a replayed event in each partition.
    first_replayed: BTreeMap<i32, i64>,
    /// The first offset of an event of [`Counts::applied_late`] in each partition.
    first_late: BTreeMap<i32, i64>,
    unprotected: u64,
    first_unprotected: Option<Place>,
    unprotected_types: BTreeSet<String>,
    /// Whether a selected record has to wait for replayed records in another partition.
    has_moved_key: bool,
}

/// The findings of all selected topics.
pub(super) struct Selection(BTreeMap<String, Findings>);

impl Selection {
    /// With a `replay_id`, this also changes the inbox, and the caller must roll back if there are objections.
    pub(super) async fn of(
        replay: &Replay<'_>,
        client: &Client,
        range: &mut Range,
        scan: Scan,
        replay_id: Option<i64>,
    ) -> Result<Self> {
        let Scan { copies, records, moves, discarded_records, without_id } = scan;
        include_successors(replay, range, &moves);
        let mut selector = Selector {
            replay,
            client,
            range,
            replay_id,
            findings: replay.topics.iter().map(|_| Findings::default()).collect(),
        };

        let mut batch = Vec::new();
        let mut done = 0;
        let mut reported = Instant::now();
        for bucket in copies.into_buckets() {
            let mut events = BTreeMap::<Uuid, Vec<EventCopy>>::new();
            for copy in bucket? {
                events.entry(copy.ids[0]).or_default().push(copy);
            }
            for event in events.into_values() {
                done += event.len();
                batch.push(event);
                if batch.len() == BATCH_EVENTS {
                    selector.select(&std::mem::take(&mut batch)).await?;
                }
            }
            if reported.elapsed() > PROGRESS_INTERVAL {
                (replay.progress)(&format!("compared {done} of {records} record(s) with the inbox"));
                reported = Instant::now();
            }
        }
        selector.select(&batch).await?;

        if replay_id.is_some() && !replay.has_own_client() {
            ids::insert(replay.session(client), &Vec::from_iter(discarded_records)).await?;
        }

        let mut findings = selector.findings;
        for (topic, records) in without_id {
            findings[topic].counts.without_id = records;
        }
        for Move { topic, partition, end, .. } in moves.into_keys() {
            let found = &mut findings[topic];
            found.has_moved_key |= found.first_replayed.get(&partition).is_some_and(|first| *first < end);
        }
        Ok(Self(replay.topics.iter().cloned().zip(findings).collect()))
    }

    /// A topic without a replayed event keeps its offsets, because the consumer may read it without the inbox.
    pub(super) fn rewinds(&self, topic: &str) -> bool {
        self.0.get(topic).is_some_and(|found| found.counts.replayed > 0)
    }

    pub(super) fn replays_in(&self, name: &TopicPartition) -> bool {
        self.0.get(&name.topic).is_some_and(|found| found.first_replayed.contains_key(&name.partition))
    }

    pub(super) fn counts(&self) -> Counts {
        self.0.values().map(|found| found.counts).sum()
    }

    pub(super) fn objections(&self, replay: &Replay<'_>, history: &History) -> Vec<String> {
        let consumer = &replay.request.consumer;
        let mut objections = Vec::new();

        // An unfinished replay must be able to end, also after its events have expired.
        if self.counts().replayed == 0 && !history.has_unfinished {
            objections.push(format!(
                "{consumer} has applied no event that these options select; check --since, --topic, --key and \
                 --id-header"
            ));
        }

        for (topic, found) in self.0.iter().filter(|(topic, _)| self.rewinds(topic)) {
            if let Some(first) = &found.first_unprotected {
                objections.push(format!(
                    "{consumer} would also apply {} unselected event(s) whose ids the inbox lacks, first {first}; pass \
                     --ignore-type for each of their types that it ignores ({}), or see `brewctl inbox verify`",
                    found.unprotected,
                    Vec::from_iter(found.unprotected_types.iter().map(String::as_str)).join(", ")
                ));
            }
            if found.has_moved_key && replay.has_own_client() && !replay.request.out_of_order {
                objections.push(format!(
                    "{topic} got more partitions within the range, and the client of {consumer} may read a moved \
                     key's events in any order; pass a later --since, or --out-of-order"
                ));
            }
        }
        objections
    }

    pub(super) async fn report(&self, replay: &Replay<'_>) -> Report {
        let mut times = Vec::new();
        for (topic, found) in self.0.iter().filter(|(_, found)| !found.first_late.is_empty()) {
            let from =
                found.first_late.iter().map(|(partition, offset)| (topic.as_str(), *partition, *offset));
            let from = Offsets::from_iter(from);
            let to = from.zip(&from, |offset, _| offset + 1);
            // The time is only advice, so it must not fail a replay that has committed.
            times.extend(
                first_timestamps(replay.kafka, topic, &from, &to).await.unwrap_or_default().into_values(),
            );
        }

        Report {
            counts: self.counts(),
            earlier_since: times.into_iter().min(),
            group: replay.profile.group_name.clone(),
            topics: self.0.keys().filter(|topic| self.rewinds(topic)).cloned().collect(),
            is_paused: replay.is_receiver(),
            objections: Vec::new(),
        }
    }
}

/// Timestamps need not ascend across partitions, so a moved key's later records can precede the range while its
/// earlier ones are in it. The range then starts at those later records, or the key would end on an old value.
fn include_successors(replay: &Replay<'_>, range: &mut Range, moves: &BTreeMap<Move, i64>) {
    let left_out = |from: &Offsets| {
        moves.iter().find_map(|(moved, &first)| {
            let topic = replay.topics[moved.topic].as_str();
            let is_split =
                from.get(topic, moved.partition) < moved.end && first < from.get(topic, moved.to_partition);
            is_split.then_some((topic, moved.to_partition, first))
        })
    };
    while let Some(start) = left_out(&range.from) {
        range.from = range.from.iter().chain([start]).collect();
    }
}

struct Selector<'a> {
    replay: &'a Replay<'a>,
    client: &'a Client,
    range: &'a Range,
    replay_id: Option<i64>,
    /// In the order of [`Replay::topics`].
    findings: Vec<Findings>,
}

impl Selector<'_> {
    /// Each of `events` is all copies of one event.
    async fn select(&mut self, events: &[Vec<EventCopy>]) -> Result<()> {
        let session = self.replay.session(self.client);
        let candidates = |is_wanted: &dyn Fn(i32) -> bool| {
            let mut candidates = Candidates::default();
            for (number, copies) in (0..).zip(events).filter(|(number, _)| is_wanted(*number)) {
                copies.iter().for_each(|copy| candidates.add(number, copy.outbox_id, &copy.ids));
            }
            candidates
        };
        let all = candidates(&|_| true);
        let mut stored = all.stored(session).await?;
        let others = candidates(&|number| !stored.contains_key(&number));
        let awaited = others.replayed(session).await?;
        let waiting = others.waiting(session).await?;

        let mut replayed = BTreeSet::new();
        let mut deleted = Vec::new();
        for (number, copies) in (0..).zip(events) {
            let rows = stored.remove(&number).unwrap_or_default();
            let state = match rows.iter().map(|row| row.processed_at).min() {
                Some(time) => State::Stored(time),
                None if awaited.contains_key(&number) => State::Awaited,
                None if waiting.contains(&number) => State::Waiting,
                None => State::Unknown,
            };
            if self.count(copies, state) == Some(Verdict::Replayed) {
                replayed.extend(rows.iter().map(|row| row.event_id).chain(awaited.get(&number).copied()));
                deleted.extend(rows);
            }
        }

        match self.replay_id {
            Some(id) if !replayed.is_empty() => ids::replay(session, id, &replayed, &deleted).await,
            _ => Ok(()),
        }
    }

    /// Adds an event to the findings. Returns `None` if it has no copy in the range.
    fn count(&mut self, copies: &[EventCopy], state: State) -> Option<Verdict> {
        let (replay, range) = (self.replay, self.range);
        let start = |copy: &EventCopy| range.from.get(&replay.topics[copy.topic], copy.partition);
        let earlier =
            copies.iter().filter(|copy| copy.first_offset < start(copy)).min_by_key(|copy| copy.first_offset);

        if let (Some(copy), State::Stored(time)) = (earlier, state)
            && time >= replay.request.since
            && copy.is_selected
            && !is_discarded(copies, time)
        {
            let found = &mut self.findings[copy.topic];
            found.counts.applied_late += 1;
            lower(&mut found.first_late, copy.partition, copy.first_offset);
        }

        let in_range = || copies.iter().filter(|copy| copy.offset >= start(copy));
        let first = in_range().min_by_key(|copy| copy.offset)?;
        let is_passed =
            in_range().any(|copy| copy.offset < range.passed.get(&replay.topics[copy.topic], copy.partition));
        let verdict = judge(replay, copies, state, earlier.is_some(), is_passed);

        let found = &mut self.findings[first.topic];
        match verdict {
            Verdict::Replayed => {
                found.counts.replayed += 1;
                lower(&mut found.first_replayed, first.partition, first.offset);
            }
            Verdict::Unselected => found.counts.unselected += 1,
            Verdict::Discarded => found.counts.discarded += 1,
            Verdict::Earlier => found.counts.earlier += 1,
            Verdict::NotApplied => found.counts.not_applied += 1,
            Verdict::Unrecorded => found.counts.unrecorded += 1,
            Verdict::Unprotected => {
                let topic = replay.topics[first.topic].clone();
                let place = Place { topic, partition: first.partition, offset: first.offset };
                found.counts.unselected += 1;
                found.unprotected += 1;
                found.first_unprotected = found.first_unprotected.take().into_iter().chain([place]).min();
                if found.unprotected_types.len() < LISTED_TYPES {
                    found.unprotected_types.insert(first.event_type.clone());
                }
            }
        }
        Some(verdict)
    }
}

/// `is_earlier` says that the event's first copy precedes the range, and `is_passed` that the consumer has read one of
/// its copies in the range.
fn judge(
    replay: &Replay<'_>,
    copies: &[EventCopy],
    state: State,
    is_earlier: bool,
    is_passed: bool,
) -> Verdict {
    let is_selected = copies.iter().any(|copy| copy.is_selected);
    let has_discard = copies.iter().any(|copy| !copy.discarded_at.is_empty());

    match state {
        State::Stored(_) | State::Awaited | State::Waiting if !is_selected => Verdict::Unselected,
        State::Stored(time) if is_discarded(copies, time) => Verdict::Discarded,
        State::Stored(time) if time < replay.request.since => Verdict::Earlier,
        State::Stored(_) | State::Awaited if is_earlier => Verdict::Earlier,
        State::Stored(_) | State::Awaited => Verdict::Replayed,
        State::Waiting => Verdict::NotApplied,

        State::Unknown if copies.iter().all(|copy| copy.needs_no_id) => Verdict::Unselected,
        // Brew's consumers found no id in this record, so its record id protects it.
        State::Unknown if has_discard && !replay.has_own_client() => Verdict::Discarded,
        State::Unknown if !is_passed && is_selected => Verdict::NotApplied,
        State::Unknown if !is_passed => Verdict::Unselected,
        State::Unknown if is_selected && !is_earlier && !has_discard => Verdict::Unrecorded,
        State::Unknown => Verdict::Unprotected,
    }
}

fn is_discarded(copies: &[EventCopy], stored_at: SystemTime) -> bool {
    copies.iter().flat_map(|copy| &copy.discarded_at).any(|time| discards::has_stored(*time, stored_at))
}

fn lower(offsets: &mut BTreeMap<i32, i64>, partition: i32, offset: i64) {
    offsets.entry(partition).and_modify(|first| *first = offset.min(*first)).or_insert(offset);
}
