//! Reads and moves a watch's cursors.

use std::collections::BTreeMap;

use inbox::Session;
use messaging::{
    Offsets, TopicPartition,
    group::{GroupOffset, PartitionLog},
};
use tokio_postgres::types::Type;
use uuid::Uuid;

use crate::Result;

const READ: &str =
    "select topic, partition, topic_id, next_offset, judged_from from inbox_cursors where consumer = $1";

const CREATE: &str = "
    insert into inbox_cursors (consumer, topic, partition, topic_id, next_offset, judged_from, gap, gap_start)
    values ($1, $2, $3, $4, $5, $6, $7, $8)
        on conflict do nothing";

/// Changes nothing if another console or a restore has moved the cursor since it was read at $8.
const MOVE: &str = "
    update inbox_cursors
       set topic_id = $4, next_offset = $5, judged_from = $6, gap = coalesce($7, gap),
           gap_start = case when gap is null then $8 else gap_start end
     where (consumer, topic, partition, next_offset) = ($1, $2, $3, $8)";

#[derive(Clone, Copy)]
pub(crate) struct Cursor {
    pub(super) topic_id: Option<Uuid>,
    pub(crate) offset: i64,
    /// No record before this offset becomes a dead letter.
    pub(crate) judged_from: i64,
}

impl Cursor {
    pub(super) fn at(offset: i64, log: &PartitionLog) -> Self {
        Self { topic_id: log.topic_id.map(Uuid::from_u128), offset, judged_from: offset }
    }

    /// The cursor of a new watch. Without a committed offset, the consumer may or may not read the existing records.
    pub(super) fn first(log: &PartitionLog) -> Self {
        match committed(log) {
            Some(offset) => Self::at(offset.clamp(log.start, log.end), log),
            None => Self { judged_from: log.end, ..Self::at(log.start, log) },
        }
    }

    /// Whether the partition's offsets have started again, as in a recreated topic or another cluster.
    pub(super) fn is_outdated(&self, log: &PartitionLog) -> bool {
        let ids = self.topic_id.zip(log.topic_id);
        self.offset > log.end || ids.is_some_and(|(stored, current)| stored.as_u128() != current)
    }
}

pub(super) fn committed(log: &PartitionLog) -> Option<i64> {
    match log.committed {
        GroupOffset::Missing => None,
        GroupOffset::Tracked(offset) | GroupOffset::Reset(offset) => Some(offset),
    }
}

pub(super) async fn read(session: Session<'_>) -> Result<BTreeMap<TopicPartition, Cursor>> {
    let mut cursors = BTreeMap::new();
    for row in session.query(READ, &[]).await? {
        let name = TopicPartition { topic: row.try_get("topic")?, partition: row.try_get("partition")? };
        let cursor = Cursor {
            topic_id: row.try_get("topic_id")?,
            offset: row.try_get("next_offset")?,
            judged_from: row.try_get("judged_from")?,
        };
        cursors.insert(name, cursor);
    }
    Ok(cursors)
}

/// The first offsets that the checker has yet to judge.
pub(crate) async fn offsets(session: Session<'_>) -> Result<Offsets> {
    offsets_by(session, |cursor| cursor.offset.max(cursor.judged_from)).await
}

pub(crate) async fn offsets_by(session: Session<'_>, offset: fn(&Cursor) -> i64) -> Result<Offsets> {
    let cursors = read(session).await?;
    Ok(cursors.iter().map(|(name, cursor)| (name.topic.as_str(), name.partition, offset(cursor))).collect())
}

/// How a cursor gets to a new position.
pub(super) struct Change<'a> {
    pub(super) name: &'a TopicPartition,
    pub(super) from: i64,
    pub(super) to: Cursor,
    /// Why some of the records from `from` on were not judged.
    pub(super) gap: Option<&'a str>,
}

impl Change<'_> {
    /// Leaves an existing cursor where it is.
    pub(super) async fn create(self, session: Session<'_>) -> Result<()> {
        self.run(session, CREATE).await
    }

    pub(super) async fn advance(self, session: Session<'_>) -> Result<()> {
        self.run(session, MOVE).await
    }

    async fn run(self, session: Session<'_>, sql: &'static str) -> Result<()> {
        let values = [
            (&self.name.topic as _, Type::TEXT),
            (&self.name.partition as _, Type::INT4),
            (&self.to.topic_id as _, Type::UUID),
            (&self.to.offset as _, Type::INT8),
            (&self.to.judged_from as _, Type::INT8),
            (&self.gap as _, Type::TEXT),
            (&self.from as _, Type::INT8),
        ];
        session.query(sql, &values).await?;
        Ok(())
    }
}
