//! Reads the published outbox rows, and then the Kafka records of their topics. Sends each row and record to a channel.

use std::{
    collections::BTreeMap,
    pin::pin,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use events::header;
use futures::TryStreamExt;
use messaging::{Group, KafkaOptions, Offsets, RangeReader, Received, admin};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::sync::mpsc::Sender;
use tokio_postgres::{Client, types::Type};
use uuid::Uuid;

use super::{Window, retention::Partition};
use crate::{
    Result,
    error::Context,
    spool::{hash, send},
};

const TIMEOUT: Duration = Duration::from_secs(60);
/// A topic is read from the `created_at` of its oldest outbox row, minus this margin. The margin is needed because a
/// record's timestamp comes from the publisher's clock, which may be behind the database's clock.
const CLOCK_SKEW: Duration = Duration::from_secs(3600);

const TOPICS: &str = "
    select topic, count(*) as rows, min(least(created_at, published_at)) as first_created
      from outbox
     where published_at >= coalesce($2::timestamptz, '-infinity')
       and published_at < coalesce($3::timestamptz, 'infinity')
       and ($1::text is null or topic = $1)
     group by topic";
/// Selects the time at which Brew's first migration ran. `applied_at` is rounded to whole seconds, so adding half a
/// second gives the latest possible time.
const INSTALLED_AT: &str = "select to_timestamp(min(applied_at) + 0.5) from outbox_migrations";

/// The event id and the outbox id, which together link a row to its Kafka records. Neither id is enough alone: a writer
/// can reuse an event id, and two outboxes can have rows with the same outbox id.
pub(super) type Event = (Uuid, i64);

#[derive(Serialize, Deserialize)]
pub(super) enum Fact {
    Row(Row),
    Record(Record),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) event: Event,
    pub(super) topic: String,
    pub(super) aggregate_id: String,
    /// A hash of the topic, the key and the value.
    pub(super) content: u64,
    pub(super) created_at: SystemTime,
    pub(super) published_at: SystemTime,
    pub(super) before_adoption: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) event: Event,
    /// A hash of the topic, the key and the value, computed in the same way as [`Row::content`].
    pub(super) content: u64,
    pub(super) partition: i32,
    pub(super) offset: i64,
}

impl Fact {
    pub(super) fn event(&self) -> Event {
        let (Self::Row(Row { event, .. }) | Self::Record(Record { event, .. })) = self;
        *event
    }
}

/// Estimates how many rows and how many records [`read`] will send.
pub(super) async fn estimate(
    client: &mut Client,
    kafka: &KafkaOptions,
    window: &Window,
) -> Result<(u64, u64)> {
    let tx = database::session::begin(client).await?;
    let topics = tx.query(TOPICS, &[&window.topic, &window.since, &window.until]).await?;
    tx.commit().await?;
    let (mut rows, mut records) = (0, 0);
    for topic in topics {
        rows += topic.try_get::<_, i64>("rows")?.unsigned_abs();
        if let Some(range) =
            ReadRange::of(kafka, topic.try_get("topic")?, topic.try_get("first_created")?).await?
        {
            let lengths = range.to.zip(&range.from, i64::saturating_sub);
            records += lengths.iter().map(|(_, _, length)| length.unsigned_abs()).sum::<u64>();
        }
    }
    Ok((rows, records))
}

/// Sends the rows in `window` to the channel `facts`, followed by the records of their topics. Returns, for each
/// partition of those topics, whether retention or compaction may have removed records. For a topic that does not
/// exist, the list of partitions is empty.
pub(super) async fn read(
    client: &mut Client,
    kafka: &KafkaOptions,
    window: &Window,
    facts: &Sender<Fact>,
) -> Result<BTreeMap<String, Vec<Partition>>> {
    let mut topics = BTreeMap::new();
    for (topic, first_created) in
        read_rows(client, window, facts).await.context("failed to read the outbox")?
    {
        let partitions = read_records(kafka, &topic, first_created, facts).await;
        topics.insert(topic.clone(), partitions.context(format!("failed to read the topic {topic}"))?);
    }
    Ok(topics)
}

/// Sends the rows in `window` to the channel `facts`. Returns the earliest `created_at` among the rows of each topic.
async fn read_rows(
    client: &mut Client,
    window: &Window,
    facts: &Sender<Fact>,
) -> Result<BTreeMap<String, SystemTime>> {
    let tx = database::session::begin(client).await?;
    let has_history = "select where has_table_privilege(to_regclass('outbox_migrations'), 'select')";
    let installed_at: Option<SystemTime> = match tx.query_opt(has_history, &[]).await? {
        Some(_) => tx.query_one(INSTALLED_AT, &[]).await?.try_get(0)?,
        None => None,
    };
    let times = [&window.since, &window.until, &installed_at].map(|time| (time as _, Type::TIMESTAMPTZ));
    let parameters: [(&(dyn tokio_postgres::types::ToSql + Sync), Type); 1] = [(&window.topic, Type::TEXT)];
    let mut first_created = BTreeMap::new();
    let mut rows =
        pin!(tx.query_typed_raw(include_str!("rows.sql"), parameters.into_iter().chain(times)).await?);
    while let Some(row) = rows.try_next().await? {
        let (topic, aggregate_id): (String, String) = (row.try_get("topic")?, row.try_get("aggregate_id")?);
        let created_at: SystemTime = row.try_get("created_at")?;
        first_created
            .entry(topic.clone())
            .and_modify(|first| *first = created_at.min(*first))
            .or_insert(created_at);
        let row = Row {
            event: (row.try_get("event_id")?, row.try_get("id")?),
            content: content(&topic, aggregate_id.as_bytes(), row.try_get("digest")?),
            topic,
            aggregate_id,
            created_at,
            published_at: row.try_get("published_at")?,
            before_adoption: row.try_get("before_adoption")?,
        };
        send(facts, Fact::Row(row)).await?;
    }
    Ok(first_created)
}

async fn read_records(
    kafka: &KafkaOptions,
    topic: &str,
    first_created: SystemTime,
    facts: &Sender<Fact>,
) -> Result<Vec<Partition>> {
    let Some(ReadRange { from, to, may_compact }) = ReadRange::of(kafka, topic, first_created).await? else {
        return Ok(Vec::new());
    };
    let mut counts: BTreeMap<i32, i64> = BTreeMap::new();
    let mut reader = RangeReader::new(kafka, topic, &from, &to);
    while let Some(records) = reader.next_batch().await? {
        for record in records {
            *counts.entry(record.partition).or_default() += 1;
            if let Some(fact) = fact_of(&record) {
                send(facts, fact).await?;
            }
        }
    }
    // Fetch the start offsets again, because retention may have deleted records while the topic was being read.
    let retained = admin::offsets(kafka, topic, TIMEOUT).await?;
    let is_whole = retained.iter().all(|range| range.start == 0);
    let partitions = (0..).zip(retained).map(|(number, retained)| {
        let (from, to) = (from.get(topic, number), to.get(topic, number));
        let has_gaps = counts.get(&number).copied().unwrap_or_default() < to - from;
        Partition::new(!is_whole && retained.start >= from, may_compact && has_gaps)
    });
    Ok(partitions.collect())
}

/// The offsets to read in each partition of a topic. They cover the records of all rows being checked.
struct ReadRange {
    from: Offsets,
    to: Offsets,
    may_compact: bool,
}

impl ReadRange {
    /// Finds the range for rows that were created at or after `first_created`. Returns `None` if the topic does not
    /// exist.
    async fn of(kafka: &KafkaOptions, topic: &str, first_created: SystemTime) -> Result<Option<Self>> {
        let retained = match admin::offsets(kafka, topic, TIMEOUT).await {
            Err(messaging::Error::NoTopic(_)) => return Ok(None),
            retained => retained?,
        };
        let to: Offsets = (0..).zip(&retained).map(|(number, range)| (topic, number, range.end)).collect();
        let may_compact = messaging::is_compacted(kafka, topic, TIMEOUT).await;
        let may_compact =
            may_compact.context("cannot read the cleanup.policy, which needs the DescribeConfigs ACL")?;
        let from = if may_compact {
            // Read a compacted topic from its start. A lookup by time would skip any gap before the first remaining
            // record, and such gaps are the evidence that compaction has removed records.
            (0..).zip(&retained).map(|(number, range)| (topic, number, range.start)).collect()
        } else {
            let since =
                first_created.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(CLOCK_SKEW);
            let (client, topics) = (Group::new(kafka, "brew-reader")?, [topic.to_owned()]);
            to.zip(&client.at_time(&topics, since.as_millis() as i64).await?, i64::min)
        };
        Ok(Some(Self { from, to, may_compact }))
    }
}

fn fact_of(record: &Received) -> Option<Fact> {
    Some(Fact::Record(Record {
        event: (record.header(header::EVENT_ID)?.parse().ok()?, record.outbox_id()?),
        content: content(&record.topic, &record.key, &Sha256::digest(&record.payload)),
        partition: record.partition,
        offset: record.offset,
    }))
}

fn content(topic: &str, key: &[u8], value_digest: &[u8]) -> u64 {
    hash((topic, key, value_digest))
}
