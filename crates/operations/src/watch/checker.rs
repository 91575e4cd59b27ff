//! Compares every record that a watched group has passed with the inbox, and dead-letters the skipped ones.
//!
//! One round has these steps:
//!
//! 1. Note the group's offsets. The offsets of one delay ago are the **targets**.
//! 2. Compare a chunk of each topic, between its cursors and its targets.
//! 3. Write a dead letter for each missing event, and then store the event in `inbox_missing`.
//! 4. Advance the cursors. A crash before this step repeats dead letters, which count once.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use events::Place;
use inbox::internal::{
    Session, escape_text, reason_ending,
    watches::{self, MissingEvent, Registration, Watch},
};
use messaging::{
    DeadLetters, Group, KafkaOptions, Offsets, RangeReader,
    internal::{PartitionLog, TopicPartition, peek},
};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::{
    Logs, SKIPPED_REASON,
    cursors::{self, Change, Cursor, committed},
    survey,
};
use crate::{
    Database, Error, Pool, Result,
    dead_letters::Subscription,
    error::Context,
    verify::inbox::{Matching, Missing, after_oldest_id, compare_inbox},
};

/// A thousand missing events suggest a restore or a broken consumer, which a rewind repairs better than dead letters.
const MAX_MISSING: usize = 1000;
/// The records of one topic that a round compares. This bounds its memory, and the work that a crash repeats.
const CHUNK_RECORDS: i64 = 60_000;
/// The group's offsets are noted this many times within the delay.
const NOTES_PER_DELAY: u32 = 6;
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(10);
const ROUND_TIMEOUT: Duration = Duration::from_mins(5);

const DELETED: &str = "Kafka deleted records before they were checked";
const PRUNED: &str = "records were not judged, because the inbox may have pruned their ids";
const BEFORE_WATCH: &str =
    "records from before the registration are not in the inbox, and got no dead letters";
const NO_ID: &str = "records of this topic were not judged, because they lack the id header";
const RESTARTED: &str = "the partition's offsets started again, so the check resumed at the group's offset";

const STORE_MISSING: &str = "
    insert into inbox_missing (consumer, event_id, outbox_id, topic, partition, record_offset, key)
    values ($1, $2, $3, $4, $5, $6, $7)
        on conflict (consumer, event_id) do update set found_at = now()";

const REPORT: &str = "
    update inbox_watches
       set problem = $2, checked_until = coalesce(now() - make_interval(secs => $3), checked_until)
     where consumer = $1";

/// Checks the watched `consumer` until the future is dropped. `comparisons` limits the readers of all checkers.
pub async fn run_checker(
    database: Database,
    kafka: KafkaOptions,
    consumer: String,
    comparisons: Arc<Semaphore>,
) -> Infallible {
    let mut checker =
        Checker { database, kafka, consumer, comparisons, pool: Pool::default(), history: None };
    loop {
        let timed_out = |_| Err(Error::Unfinished(format!("a check took longer than {ROUND_TIMEOUT:?}")));
        let pause = match timeout(ROUND_TIMEOUT, checker.round()).await.unwrap_or_else(timed_out) {
            Ok(pause) => pause,
            Err(error) => {
                let error = telemetry::chain(&error);
                tracing::warn!(consumer = checker.consumer, error, "failed to check for skipped events");
                // If the database is the cause, the check shows as overdue instead.
                let _unreported = timeout(MAX_PAUSE, checker.report_error(&error)).await;
                MAX_PAUSE
            }
        };
        sleep(pause).await;
    }
}

struct Checker {
    database: Database,
    kafka: KafkaOptions,
    consumer: String,
    comparisons: Arc<Semaphore>,
    pool: Pool,
    history: Option<History>,
}

/// A group's recent offsets.
struct History {
    registration: Registration,
    group: Group,
    /// Oldest first. Only the first can be older than the delay.
    notes: VecDeque<Note>,
}

struct Note {
    at: Instant,
    logs: Logs,
}

impl History {
    /// Returns the current state of the partitions.
    async fn update(&mut self) -> Result<Logs> {
        let delay = self.registration.delay;
        let logs = survey(&self.group, &self.registration.topics).await?;

        if self.notes.back().is_none_or(|last| last.at.elapsed() >= delay / NOTES_PER_DELAY) {
            self.notes.push_back(Note { at: Instant::now(), logs: logs.clone() });
        }
        while self.notes.get(1).is_some_and(|next| next.at.elapsed() >= delay) {
            self.notes.pop_front();
        }
        Ok(logs)
    }

    /// Describes a topic that the group's members read, and that the registration lacks.
    async fn unwatched_topic(&self) -> Result<Option<String>> {
        let Registration { group, topics, .. } = &self.registration;
        let assigned = self.group.assigned_topics(group).await?.unwrap_or_default();
        let topic = assigned.iter().find(|topic| !topics.contains(topic));
        Ok(topic.map(|topic| format!("the group {group} also reads {topic}; add it to the watch")))
    }

    /// The newest note that is older than the delay.
    fn due(&self) -> Option<&Note> {
        self.notes.front().filter(|note| note.at.elapsed() >= self.registration.delay)
    }

    /// The group's lowest offset since the due note. After a rewind, the group will read the later records again.
    fn target(&self, name: &TopicPartition, now: &PartitionLog) -> i64 {
        let noted = self.notes.iter().map(|note| note.logs.get(name).and_then(committed));
        noted.chain([committed(now)]).min().flatten().unwrap_or_default().min(now.end)
    }
}

impl Checker {
    /// Returns the pause before the next round.
    async fn round(&mut self) -> Result<Duration> {
        let client = self.pool.take(&self.database).await?;
        let session = Session::new(&client, &self.consumer);
        let Some(watch) = watches::find(session).await? else { return Ok(MAX_PAUSE) };
        let registration = &watch.registration;
        let mut pause = (registration.delay / NOTES_PER_DELAY).clamp(MIN_PAUSE, MAX_PAUSE);

        self.history.take_if(|history| history.registration != *registration);
        let history = match &mut self.history {
            Some(history) => history,
            empty => empty.insert(History {
                registration: registration.clone(),
                group: Group::new(&self.kafka, &registration.group)?,
                notes: VecDeque::new(),
            }),
        };
        // In the other order, another console could move a cursor past the end that this round knows.
        let cursors = cursors::read(session).await?;
        let logs = history.update().await?;
        watches::forget_resolved(session).await?;

        if let Some(due) = history.due() {
            let _permit = self.comparisons.acquire().await;
            let known = watches::missing_events(session).await?.iter().map(|event| event.id).collect();
            let mut round = Round {
                database: &self.database,
                kafka: &self.kafka,
                session,
                watch: &watch,
                history,
                due,
                cursors,
                known,
            };

            let mut is_complete = true;
            for topic in &registration.topics {
                is_complete &= round.check_topic(topic, &logs).await?;
            }
            let age = is_complete.then(|| due.at.elapsed().as_secs_f64());
            let problem =
                without_offset(&registration.group, &due.logs, &logs).or(history.unwatched_topic().await?);
            report(session, problem.as_deref(), age).await?;
            if !is_complete {
                pause = Duration::ZERO;
            }
        }

        self.pool.give_back(&self.database, client);
        Ok(pause)
    }

    async fn report_error(&mut self, error: &str) -> Result<()> {
        let client = self.pool.take(&self.database).await?;
        report(Session::new(&client, &self.consumer), Some(error), None).await?;
        self.pool.give_back(&self.database, client);
        Ok(())
    }
}

/// `age` is the time in seconds since the group had the offsets that the cursors have reached.
async fn report(session: Session<'_>, problem: Option<&str>, age: Option<f64>) -> Result<()> {
    session.query(REPORT, &[(&problem.map(escape_text), Type::TEXT), (&age, Type::FLOAT8)]).await?;
    Ok(())
}

/// Describes a partition that has had records for the whole delay, and still has no committed offset.
fn without_offset(group: &str, due: &Logs, now: &Logs) -> Option<String> {
    let mut with_records = due.iter().filter(|(_, log)| log.start < log.end).map(|(name, _)| name);
    let name = with_records.find(|name| now.get(*name).and_then(committed).is_none())?;
    Some(format!("the group {group} has no offset in {}/{}", name.topic, name.partition))
}

struct Round<'a> {
    database: &'a Database,
    kafka: &'a KafkaOptions,
    session: Session<'a>,
    watch: &'a Watch,
    history: &'a History,
    due: &'a Note,
    cursors: BTreeMap<TopicPartition, Cursor>,
    /// The ids in `inbox_missing`.
    known: BTreeSet<Uuid>,
}

/// The records of one partition that a round compares.
struct Span<'a> {
    name: &'a TopicPartition,
    log: &'a PartitionLog,
    from: i64,
    to: i64,
    target: i64,
    judged_from: i64,
}

fn offsets_of(spans: &[Span<'_>], offset: impl Fn(&Span<'_>) -> Option<i64>) -> Offsets {
    spans
        .iter()
        .filter_map(|span| Some((span.name.topic.as_str(), span.name.partition, offset(span)?)))
        .collect()
}

/// Returns the partitions that had such events.
fn remove_before(missing: &mut BTreeMap<Place, Missing>, offsets: &Offsets) -> BTreeSet<i32> {
    let removed =
        missing.extract_if(.., |place, _| place.offset < offsets.get(&place.topic, place.partition));
    removed.map(|(place, _)| place.partition).collect()
}

impl Round<'_> {
    /// Returns whether the topic's cursors have reached their targets.
    async fn check_topic(&mut self, topic: &String, logs: &Logs) -> Result<bool> {
        let topics = std::slice::from_ref(topic);
        let mut spans = self.plan(topic, logs).await?;
        self.pass_markers(topic, &mut spans).await?;
        if spans.iter().all(|span| span.from == span.to) {
            return Ok(true);
        }

        let subscription = Subscription {
            database: self.database.clone(),
            topic: topic.clone(),
            consumer: self.session.consumer.to_owned(),
        };
        let matching = Matching::of(&self.watch.registration);
        let from = offsets_of(&spans, |span| Some(span.from.max(span.log.start)));
        let to = offsets_of(&spans, |span| Some(span.to));
        let compared =
            compare_inbox(self.session.client, self.kafka, &subscription, &matching, &from, &to).await;
        let mut found = compared.context(format!("cannot compare {topic} with the inbox"))?;

        // A reader silently skips the records that retention deletes meanwhile, so the starts are read after it.
        let starts = self.history.group.starts(topics).await?;
        let judged_from = offsets_of(&spans, |span| Some(span.judged_from));
        let before_watch = remove_before(&mut found.missing, &judged_from);
        let mut pruned = BTreeSet::new();
        if self.watch.may_meet_pruned_ids() {
            let unpruned_from = after_oldest_id(self.session, &self.history.group, topics).await?;
            pruned = remove_before(&mut found.missing, &unpruned_from);
        }
        let unwritten = self.dead_letter(topic, found.missing).await?;

        for span in spans.iter().filter(|span| span.from < span.to) {
            let partition = span.name.partition;
            let gap = [
                (starts.get(topic, partition) > span.from, DELETED),
                (before_watch.contains(&partition), BEFORE_WATCH),
                (pruned.contains(&partition), PRUNED),
                (found.unexplained_without_id.contains_key(&partition), NO_ID),
            ];
            let gap = gap.into_iter().find_map(|(applies, reason)| applies.then_some(reason));
            let first_unwritten = unwritten.iter().find(|place| place.partition == partition);
            let offset = first_unwritten.map_or(span.to, |place| place.offset);
            let to = Cursor { judged_from: span.judged_from, ..Cursor::at(offset, span.log) };
            Change { name: span.name, from: span.from, to, gap }.advance(self.session).await?;
        }

        if !unwritten.is_empty() {
            return Err(Error::Unfinished(format!(
                "the check has stopped at {MAX_MISSING} missing events; fix the consumer, and rewind its group"
            )));
        }
        Ok(spans.iter().all(|span| span.to >= span.target))
    }

    async fn plan<'l>(&self, topic: &str, logs: &'l Logs) -> Result<Vec<Span<'l>>> {
        if self.cursors.keys().all(|name| name.topic != topic) {
            return Err(Error::Unfinished(format!(
                "{topic} has no cursors; unwatch and watch the consumer again"
            )));
        }

        let mut spans = Vec::new();
        for (name, log) in logs.iter().filter(|(name, _)| name.topic == topic) {
            match self.cursors.get(name) {
                None => {
                    Change { name, from: 0, to: Cursor::at(0, log), gap: None }.create(self.session).await?
                }
                Some(cursor) if cursor.is_outdated(log) => {
                    let change =
                        Change { name, from: cursor.offset, to: Cursor::first(log), gap: Some(RESTARTED) };
                    change.advance(self.session).await?;
                }
                Some(cursor) => {
                    let first = cursor.offset.max(log.start);
                    let target = self.history.target(name, log).max(first);
                    spans.push(Span {
                        name,
                        log,
                        from: cursor.offset,
                        to: first,
                        target,
                        judged_from: cursor.judged_from,
                    });
                }
            }
        }

        let behind = spans.iter().filter(|span| span.to < span.target).count();
        let share = (CHUNK_RECORDS / behind.max(1) as i64).max(1);
        spans.iter_mut().for_each(|span| span.to = span.target.min(span.to + share));
        Ok(spans)
    }

    /// Extends the spans of idle partitions past their last transaction markers. A consumer may never commit past
    /// a marker, and its deletion would later look like that of unchecked records.
    async fn pass_markers(&self, topic: &str, spans: &mut [Span<'_>]) -> Result<()> {
        let idle_end = |span: &Span<'_>| {
            let end = self.due.logs.get(span.name)?.end;
            let is_idle =
                span.to == span.target && committed(span.log).is_some_and(|offset| offset <= span.to);
            (is_idle && span.to < end && end <= span.log.end).then_some(end)
        };
        let ends = offsets_of(spans, idle_end);

        if peek(self.kafka, topic, &offsets_of(spans, |span| Some(span.to)), &ends).await? == Some(false) {
            spans.iter_mut().for_each(|span| span.to = span.to.max(ends.get(topic, span.name.partition)));
        }
        Ok(())
    }

    /// Reports each event once, and again if its redriven copy is skipped. Returns the positions beyond the limit.
    async fn dead_letter(&mut self, topic: &str, missing: BTreeMap<Place, Missing>) -> Result<Vec<Place>> {
        let mut selected = BTreeMap::new();
        let mut unwritten = Vec::new();
        for (place, Missing { event, is_redriven, .. }) in missing {
            if self.known.len() >= MAX_MISSING && !self.known.contains(&event.id) {
                unwritten.push(place);
            } else if self.known.insert(event.id) || is_redriven {
                selected.insert(place, event);
            }
        }

        self.write_letters(topic, &selected).await?;
        for MissingEvent { place, id, outbox_id, key } in selected.values() {
            let values = [
                (id as _, Type::UUID),
                (outbox_id as _, Type::INT8),
                (&place.topic as _, Type::TEXT),
                (&place.partition as _, Type::INT4),
                (&place.offset as _, Type::INT8),
                (key as _, Type::BYTEA),
            ];
            self.session.query(STORE_MISSING, &values).await?;
        }
        Ok(unwritten)
    }

    /// Reads the records a second time, because a chunk's missing records may not fit into memory.
    async fn write_letters(&self, topic: &str, events: &BTreeMap<Place, MissingEvent>) -> Result<()> {
        if events.is_empty() {
            return Ok(());
        }

        // The last offset for a partition replaces the earlier ones.
        let from: Offsets = events.keys().rev().map(|place| (topic, place.partition, place.offset)).collect();
        let to: Offsets = events.keys().map(|place| (topic, place.partition, place.offset + 1)).collect();
        let mut reader = RangeReader::new(self.kafka, topic, &from, &to);
        let mut writer = DeadLetters::new(self.kafka, self.session.consumer);

        while let Some(records) = reader.next_verbatim().await? {
            let letters = records.iter().filter_map(|record| {
                let event = events.get(&record.place())?;
                Some((record, format!("{SKIPPED_REASON}{}", reason_ending(Some(event.id)))))
            });
            let name = events::topic::dead_letter(topic, self.session.consumer);
            let written = writer.write_verbatim(&mut letters.collect()).await;
            written.context(format!("check that {name} exists, and that the console may write to it"))?;
        }
        Ok(())
    }
}
