//! Remembers a watched group's offsets for one delay, because some clients commit an offset before the transaction.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Instant, SystemTime},
};

use inbox::{Session, watches::Registration};
use messaging::{
    KafkaOptions, TopicPartition,
    group::{Group, PartitionLog},
};

use super::{
    cursors::{Cursor, committed},
    survey::{Logs, survey},
};
use crate::Result;

/// The group's offsets are noted this many times within the delay.
pub(super) const NOTES_PER_DELAY: u32 = 6;

/// A replay and a rename renew this time, in the transaction that takes ids away from the consumer's name.
pub(super) async fn registered_at(session: Session<'_>) -> Result<Option<SystemTime>> {
    let rows = session.query("select registered_at from inbox_watches where consumer = $1", &[]).await?;
    Ok(rows.first().map(|row| row.try_get("registered_at")).transpose()?)
}

pub(super) struct History {
    pub(super) registration: Registration,
    /// The notes count only while [`registered_at`] returns this.
    pub(super) registered_at: SystemTime,
    pub(super) group: Group,
    /// Oldest first. Only the first can be older than the delay.
    notes: VecDeque<Note>,
}

pub(super) struct Note {
    pub(super) at: Instant,
    pub(super) logs: Logs,
}

impl History {
    pub(super) fn new(
        kafka: &KafkaOptions,
        registration: &Registration,
        registered_at: SystemTime,
    ) -> Result<Self> {
        let group = Group::new(kafka, &registration.group)?;
        Ok(Self { registration: registration.clone(), registered_at, group, notes: VecDeque::new() })
    }

    /// Returns the current state of the partitions.
    pub(super) async fn update(&mut self) -> Result<Logs> {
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
    pub(super) async fn unwatched_topic(&self) -> Result<Option<String>> {
        let Registration { group, topics, ignored_topics, .. } = &self.registration;
        let assigned = self.group.assigned_topics(group).await?.unwrap_or_default();
        let topic = assigned.iter().find(|topic| !topics.contains(topic) && !ignored_topics.contains(topic));
        Ok(topic
            .map(|topic| format!("the group {group} also reads {topic}; add it to the watch, or ignore it")))
    }

    /// Describes a partition that has had unchecked records for the whole delay, and still has no committed offset.
    pub(super) fn without_offset(
        &self,
        due: &Note,
        now: &Logs,
        cursors: &BTreeMap<TopicPartition, Cursor>,
    ) -> Option<String> {
        let first =
            |name, log: &PartitionLog| cursors.get(name).map_or(0, |cursor| cursor.offset).max(log.start);
        let mut with_records = due.logs.iter().filter(|(name, log)| first(*name, log) < log.end);
        let (name, _) = with_records.find(|(name, _)| now.get(*name).and_then(committed).is_none())?;
        Some(format!(
            "the group {} has no offset in {}/{}",
            self.registration.group, name.topic, name.partition
        ))
    }

    /// The newest note that is older than the delay.
    pub(super) fn due(&self) -> Option<&Note> {
        self.notes.front().filter(|note| note.at.elapsed() >= self.registration.delay)
    }

    /// The group's lowest offset since the due note. After a rewind, the group will read the later records again.
    pub(super) fn target(&self, name: &TopicPartition, now: &PartitionLog) -> i64 {
        let noted = self.notes.iter().map(|note| note.logs.get(name).and_then(committed));
        noted.chain([committed(now)]).min().flatten().unwrap_or_default().min(now.end)
    }
}
