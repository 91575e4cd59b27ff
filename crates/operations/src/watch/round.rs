//! Runs steps 2 to 4 of a [checker](super::checker)'s round, for one topic at a time.

use std::collections::{BTreeMap, BTreeSet};

use events::Place;
use inbox::{
    Session,
    changes::stop_reason,
    reasons::reason_ending,
    watches::{MissingEvent, Watch},
};
use messaging::{
    KafkaOptions, Offsets, TopicPartition,
    dead_letter::DeadLetters,
    group::PartitionLog,
    reader::{RangeReader, peek},
};
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::{
    cursors::{Change, Cursor, committed},
    history::{History, Note, registered_at},
    survey::Logs,
};
use crate::{
    Database, Error, Result,
    dead_letters::{Subscription, letter::SKIPPED_REASON},
    error::Context,
    ranges,
    verify::{
        Matching, compare_inbox,
        inbox::{Missing, after_oldest_id},
    },
};

/// A thousand missing events suggest a restore or a broken consumer, which a rewind repairs better than dead letters.
const MAX_MISSING: usize = 1000;
/// The records of one topic that a round compares. This bounds its memory, and the work that a crash repeats.
const CHUNK_RECORDS: i64 = 60_000;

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

pub(super) struct Round<'a> {
    pub(super) database: &'a Database,
    pub(super) kafka: &'a KafkaOptions,
    pub(super) session: Session<'a>,
    pub(super) watch: &'a Watch,
    pub(super) history: &'a History,
    pub(super) due: &'a Note,
    pub(super) cursors: BTreeMap<TopicPartition, Cursor>,
    /// The ids in `inbox_missing`.
    pub(super) known: BTreeSet<Uuid>,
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
    pub(super) async fn check_topic(&mut self, topic: &String, logs: &Logs) -> Result<bool> {
        let topics = std::slice::from_ref(topic);
        let mut spans = self.plan(topic, logs).await?;
        self.pass_markers(topic, &mut spans).await?;
        if spans.iter().all(|span| span.from == span.to) {
            return Ok(true);
        }

        let subscription = Subscription::new(self.database, topic, self.session.consumer);
        let matching = Matching::of(&self.watch.registration);
        let from = offsets_of(&spans, |span| Some(span.from.max(span.log.start)));
        let to = offsets_of(&spans, |span| Some(span.to));
        let compared =
            compare_inbox(self.session.client, self.kafka, &subscription, &matching, &from, &to).await;
        let mut found = compared.context(format!("cannot compare {topic} with the inbox"))?;
        if registered_at(self.session).await? != Some(self.history.registered_at) {
            // A replay or a rename has taken ids away, so applied events would seem to be missing.
            return Ok(false);
        }
        // Both commands have already checked that the consumer has no dead letter.
        if !found.missing.is_empty()
            && let Some(reason) = stop_reason(self.session).await?
        {
            return Err(Error::Unfinished(reason.to_string()));
        }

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
    /// a marker. When retention deletes that marker, the checker would report a gap.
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

        let range = ranges::covering(events.keys());
        let mut reader = RangeReader::new(self.kafka, topic, &range.start, &range.end);
        let mut writer = DeadLetters::new(self.kafka, self.session.consumer);

        while let Some(records) = reader.next_batch().await? {
            let letters = records.iter().filter_map(|record| {
                let event = events.get(&record.place())?;
                Some((record, format!("{SKIPPED_REASON}{}", reason_ending(Some(event.id)))))
            });
            let name = events::topic::dead_letter(topic, self.session.consumer);
            let written = writer.write(&mut letters.collect()).await;
            written.context(format!("check that {name} exists, and that the console may write to it"))?;
        }
        Ok(())
    }
}
