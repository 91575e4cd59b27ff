//! The offsets of a replay: where its range starts and ends, where the consumer stands, and how it moves back.

use std::collections::BTreeMap;

use inbox::{Parameters, Session};
use messaging::{
    Offsets, TopicPartition,
    group::{GroupOffset, PartitionLog},
};
use tokio_postgres::{Client, types::Type};
use uuid::Uuid;

use super::{Replay, selection::Selection};
use crate::{Error, Result, error::Context, timestamp::unix_ms};

const STORED: &str = "
    select topic, partition, next_offset, topic_id from inbox_offsets where (consumer, consumer_group) = ($1, $2)";

const LOCK_STORED: &str =
    "select from inbox_offsets where consumer = $1 order by topic, partition for update";

/// Also erases the stamp of a held offset, which `previous_offset` can hold.
const LOWER_STORED: &str = "
    update inbox_offsets o set next_offset = start.record_offset, previous_offset = 0
      from unnest($2, $3, $4) as start (topic, partition, record_offset)
     where (consumer, consumer_group, o.topic, o.partition) = ($1, $5, start.topic, start.partition)
       and next_offset > start.record_offset";

/// The consumer reads every record from the start on, so each can be judged. `registered_at` shows a checker that its
/// round has overlapped a replay.
const LOWER_CURSORS: &str = "
    with watch as (update inbox_watches set registered_at = now() where consumer = $1)
    update inbox_cursors c
       set next_offset = least(next_offset, start.record_offset), judged_from = least(judged_from, start.record_offset)
      from unnest($2, $3, $4) as start (topic, partition, record_offset)
     where (consumer, c.topic, c.partition) = ($1, start.topic, start.partition)";

/// The range in all partitions of the selected topics.
pub(super) struct Range {
    logs: BTreeMap<TopicPartition, PartitionLog>,
    /// The offsets in `inbox_offsets`.
    stored: BTreeMap<TopicPartition, i64>,
    /// The first offset of the range.
    pub(super) from: Offsets,
    /// No record from this offset on is selected.
    pub(super) until: Offsets,
    /// The consumer would not read the records before this offset without the replay.
    pub(super) passed: Offsets,
}

impl Range {
    pub(super) async fn survey(replay: &Replay<'_>, client: &Client) -> Result<Self> {
        let logs = survey(replay, Some(unix_ms(replay.request.since))).await?;
        let until = match replay.request.until {
            Some(time) => offsets(&survey(replay, Some(unix_ms(time))).await?, |_, log| log.at_time),
            None => offsets(&logs, |_, log| log.end),
        };

        let mut stored = BTreeMap::new();
        for row in replay.session(client).query(STORED, &[(&replay.profile.group_name, Type::TEXT)]).await? {
            let name = TopicPartition { topic: row.try_get("topic")?, partition: row.try_get("partition")? };
            let ids =
                row.try_get::<_, Option<Uuid>>("topic_id")?.zip(logs.get(&name).and_then(|log| log.topic_id));
            if ids.is_none_or(|(old, new)| old.as_u128() == new) {
                stored.insert(name, row.try_get("next_offset")?);
            }
        }

        // Brew's consumers obey an operator's offset, and otherwise return to the stored one.
        let passed = offsets(&logs, |name, log| match (log.committed, stored.get(name).copied()) {
            (GroupOffset::Reset(offset), _) | (GroupOffset::Tracked(offset), None) | (_, Some(offset)) => {
                offset
            }
            (GroupOffset::Missing, None) => log.start,
        });
        let from = offsets(&logs, |_, log| log.at_time.min(log.end));
        Ok(Self { logs, stored, from, until, passed })
    }

    pub(super) fn topic_id(&self, topic: &str) -> Option<u128> {
        self.logs.get(&TopicPartition { topic: topic.to_owned(), partition: 0 })?.topic_id
    }

    pub(super) fn log_starts(&self) -> Offsets {
        offsets(&self.logs, |_, log| log.start)
    }

    pub(super) fn ends(&self) -> Offsets {
        offsets(&self.logs, |_, log| log.end)
    }

    /// Commits the group's present offsets, because Kafka cannot be asked about that right. The group must be empty.
    pub(super) async fn check_commit_right(&self, replay: &Replay<'_>) -> Result<()> {
        commit(replay, self.logs.iter().map(|(name, log)| (name.clone(), log.committed)).collect()).await
    }

    /// Fails if the consumer has run, or if retention has reached the range, since the survey.
    pub(super) async fn check_unchanged(&self, replay: &Replay<'_>) -> Result<()> {
        let group = &replay.profile.group_name;
        let now = survey(replay, None).await?;

        for (name, log) in &self.logs {
            let TopicPartition { topic, partition } = name;
            let is_retained = |now: &&PartitionLog| {
                now.topic_id == log.topic_id && now.start <= self.from.get(topic, *partition)
            };
            let Some(now) = now.get(name).filter(is_retained) else {
                return Err(Error::Unfinished(format!(
                    "Kafka has deleted records of {topic}/{partition} meanwhile"
                )));
            };
            if now.committed != log.committed {
                return Err(Error::Unfinished(format!(
                    "the offset of the group {group} in {topic}/{partition} has changed meanwhile; stop its consumer"
                )));
            }
        }
        if replay.profile.has_members().await? {
            return Err(Error::Unfinished(format!("a member has joined the group {group}; stop it")));
        }
        Ok(())
    }

    /// Never moves an offset forward. A tracked offset stays tracked, so that the consumer still notices a restore.
    pub(super) async fn rewind_group(&mut self, replay: &Replay<'_>, selection: &Selection) -> Result<()> {
        let mut changes = BTreeMap::new();
        for (name, log) in self.logs.iter_mut().filter(|(name, _)| selection.rewinds(&name.topic)) {
            let from = self.from.get(&name.topic, name.partition);
            let rewound = match (log.committed, self.stored.get(name)) {
                (GroupOffset::Tracked(offset), _) => GroupOffset::Tracked(offset.min(from)),
                (GroupOffset::Reset(offset), _) => GroupOffset::Reset(offset.min(from)),
                // The consumer may never have read this partition, and may want its older records too.
                (GroupOffset::Missing, _) if !selection.replays_in(name) => continue,
                (GroupOffset::Missing, Some(stored)) => GroupOffset::Tracked(from.min(*stored)),
                (GroupOffset::Missing, None) => GroupOffset::Reset(from),
            };
            if rewound != log.committed {
                log.committed = rewound;
                changes.insert(name.clone(), rewound);
            }
        }
        commit(replay, changes).await
    }

    /// Lowers the offsets and the cursors in the database, so that a restore from after the replay repeats it.
    pub(super) async fn rewind_stored(
        &self,
        replay: &Replay<'_>,
        session: Session<'_>,
        selection: &Selection,
    ) -> Result<()> {
        let (topics, partitions, starts): (Vec<&str>, Vec<i32>, Vec<i64>) =
            self.from.iter().filter(|(topic, ..)| selection.rewinds(topic)).collect();
        let values: &Parameters<'_> = &[
            (&topics, Type::TEXT_ARRAY),
            (&partitions, Type::INT4_ARRAY),
            (&starts, Type::INT8_ARRAY),
            (&replay.profile.group_name, Type::TEXT),
        ];

        session.query(LOWER_STORED, values).await?;
        if replay.profile.watch.is_some() {
            session.query(LOWER_CURSORS, &values[..3]).await?;
        }
        Ok(())
    }
}

pub(super) async fn lock_stored(session: Session<'_>) -> Result<()> {
    session.query(LOCK_STORED, &[]).await.context("a transaction of the consumer is still open")?;
    Ok(())
}

async fn survey(replay: &Replay<'_>, unix_ms: Option<i64>) -> Result<BTreeMap<TopicPartition, PartitionLog>> {
    let mut logs = BTreeMap::new();
    for topic in &replay.topics {
        let found = replay.profile.group.survey(topic, unix_ms).await?;
        if found.values().next().is_none_or(|log| log.partitions as usize != found.len()) {
            return Err(Error::Unfinished(format!(
                "{topic} does not exist, or has a partition without a leader"
            )));
        }
        logs.extend(found);
    }
    Ok(logs)
}

async fn commit(replay: &Replay<'_>, offsets: BTreeMap<TopicPartition, GroupOffset>) -> Result<()> {
    let name = &replay.profile.group_name;
    let committed = replay.profile.group.commit_each(offsets).await;
    committed.context(format!("cannot commit offsets, which needs Read on the group {name}, and no members"))
}

fn offsets(
    logs: &BTreeMap<TopicPartition, PartitionLog>,
    offset: impl Fn(&TopicPartition, &PartitionLog) -> i64,
) -> Offsets {
    logs.iter().map(|(name, log)| (name.topic.as_str(), name.partition, offset(name, log))).collect()
}
