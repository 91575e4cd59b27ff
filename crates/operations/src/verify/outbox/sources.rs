//! Reads the published outbox rows, and then the Kafka records of their topics. Sends each row and record to a channel.

use std::{
    collections::BTreeMap,
    pin::pin,
    time::{Duration, SystemTime},
};

use events::header;
use futures::TryStreamExt;
use messaging::{
    KafkaOptions, Offsets, Received,
    admin::{self, TopicSettings, topic_settings},
    group::Group,
    reader::RangeReader,
};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::Sender;
use tokio_postgres::{Client, types::Type};
use uuid::Uuid;

use super::{retention::Partition, stale::KeyUse};
use crate::{
    Result,
    error::Context,
    ranges::{self, TIMEOUT},
    spool::{hash, send},
    timestamp::unix_ms,
    value_digest::ValueDigest,
};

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

/// Selects the outbox rows to check. A row must satisfy every condition that is set.
#[derive(Debug, Clone, Default)]
pub struct Window {
    /// Selects only rows for this topic.
    pub topic: Option<String>,
    /// Selects only rows that were marked at or after this time.
    pub since: Option<SystemTime>,
    /// Selects only rows that were marked before this time.
    pub until: Option<SystemTime>,
}

/// The event id and the outbox id, which together link a row to its Kafka records. Neither id is enough alone: a writer
/// can reuse an event id, and two outboxes can have rows with the same outbox id.
pub(super) type Event = (Uuid, i64);

#[derive(Serialize, Deserialize)]
pub(super) enum Fact {
    Row(Row),
    Record(Record),
    KeyUse(KeyUse),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) event: Event,
    pub(super) topic: String,
    pub(super) aggregate_id: String,
    pub(super) content: Content,
    /// For a follow-up, the consumer that wrote it.
    pub(super) written_by: Option<String>,
    pub(super) created_at: SystemTime,
    pub(super) published_at: SystemTime,
    pub(super) before_adoption: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) event: Event,
    pub(super) content: Content,
    pub(super) partition: i32,
    pub(super) offset: i64,
    /// The header `outbox-after`.
    pub(super) after: Option<String>,
}

/// What a row and its record must have in common.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Content {
    /// A hash of the topic and the key.
    destination: u64,
    pub(super) value: ValueDigest,
}

impl Content {
    fn new(topic: &str, key: &[u8], value: ValueDigest) -> Self {
        Self { destination: hash((topic, key)), value }
    }
}

/// How much [`read`] will send.
#[derive(Default)]
pub(super) struct Estimate {
    pub(super) rows: u64,
    /// The number of rows and records.
    pub(super) facts: u64,
    pub(super) key_uses: u64,
    /// The topics to check for stale keys.
    pub(super) compacted: Vec<String>,
}

pub(super) async fn estimate(client: &mut Client, kafka: &KafkaOptions, window: &Window) -> Result<Estimate> {
    let tx = database::session::begin(client).await?;
    let topics = tx.query(TOPICS, &[&window.topic, &window.since, &window.until]).await?;
    tx.commit().await?;
    let mut total = Estimate::default();
    for topic in topics {
        let name: String = topic.try_get("topic")?;
        let rows = topic.try_get::<_, i64>("rows")?.unsigned_abs();
        total.rows += rows;
        total.facts += rows;
        let Some(range) = ReadRange::of(kafka, &name, topic.try_get("first_created")?).await? else {
            continue;
        };
        let lengths = range.to.zip(&range.from, i64::saturating_sub);
        let records: u64 = lengths.iter().map(|(_, _, length)| length.unsigned_abs()).sum();
        total.facts += records;
        if range.settings.is_compacted && window.until.is_none() {
            total.key_uses += rows + records;
            total.compacted.push(name);
        }
    }
    Ok(total)
}

/// Sends the rows in `window` to the channel `facts`, followed by the records of their topics. Returns, for each
/// partition of those topics, whether retention or compaction may have removed records. For a topic that does not
/// exist, the list of partitions is empty.
pub(super) async fn read(
    client: &mut Client,
    kafka: &KafkaOptions,
    window: &Window,
    compacted: &[String],
    facts: &Sender<Fact>,
) -> Result<BTreeMap<String, Vec<Partition>>> {
    let mut topics = BTreeMap::new();
    for (topic, first_created) in
        read_rows(client, window, compacted, facts).await.context("failed to read the outbox")?
    {
        let partitions = read_records(kafka, &topic, first_created, compacted.contains(&topic), facts).await;
        topics.insert(topic.clone(), partitions.context(format!("failed to read the topic {topic}"))?);
    }
    Ok(topics)
}

/// Sends the rows in `window` to the channel `facts`. Returns the earliest `created_at` among the rows of each topic.
async fn read_rows(
    client: &mut Client,
    window: &Window,
    compacted: &[String],
    facts: &Sender<Fact>,
) -> Result<BTreeMap<String, SystemTime>> {
    let tx = database::session::begin(client).await?;
    outbox::maintenance::require_all_rows(tx.client()).await?;

    let has_history = "select where has_table_privilege(to_regclass('outbox_migrations'), 'select')";
    let installed_at: Option<SystemTime> = match tx.query_opt(has_history, &[]).await? {
        Some(_) => tx.query_one(INSTALLED_AT, &[]).await?.try_get(0)?,
        None => None,
    };
    let times = [&window.since, &window.until, &installed_at].map(|time| (time as _, Type::TIMESTAMPTZ));
    let parameters: [(&(dyn tokio_postgres::types::ToSql + Sync), Type); 1] = [(&window.topic, Type::TEXT)];
    let mut first_created = BTreeMap::new();
    let sql = ValueDigest::expand(include_str!("rows.sql"));
    let mut rows = pin!(tx.query_typed_raw(&sql, parameters.into_iter().chain(times)).await?);
    while let Some(row) = rows.try_next().await? {
        let (topic, aggregate_id): (String, String) = (row.try_get("topic")?, row.try_get("aggregate_id")?);
        let created_at: SystemTime = row.try_get("created_at")?;
        first_created
            .entry(topic.clone())
            .and_modify(|first| *first = created_at.min(*first))
            .or_insert(created_at);
        if compacted.contains(&topic) {
            let key = hash((&topic, aggregate_id.as_bytes()));
            let source = hash(row.try_get::<_, Option<&str>>("source")?);
            send(facts, Fact::KeyUse(KeyUse { key, source, outbox_id: row.try_get("id")?, is_row: true }))
                .await?;
        }
        let row = Row {
            event: (row.try_get("event_id")?, row.try_get("id")?),
            content: Content::new(
                &topic,
                aggregate_id.as_bytes(),
                ValueDigest::of_row(row.try_get("digest")?),
            ),
            written_by: row.try_get("written_by")?,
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
    checks_keys: bool,
    facts: &Sender<Fact>,
) -> Result<Vec<Partition>> {
    let Some(ReadRange { from, to, settings }) = ReadRange::of(kafka, topic, first_created).await? else {
        return Ok(Vec::new());
    };
    let mut counts: BTreeMap<i32, i64> = BTreeMap::new();
    let mut reader = RangeReader::new(kafka, topic, &from, &to);
    while let Some(records) = reader.next_batch().await? {
        for record in records {
            *counts.entry(record.partition).or_default() += 1;
            if checks_keys {
                let key = hash((topic, record.key.as_slice()));
                let source = hash(record.header(header::OUTBOX_SOURCE));
                let key_use = KeyUse { key, source, outbox_id: record.outbox_id(), is_row: false };
                send(facts, Fact::KeyUse(key_use)).await?;
            }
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
        Partition::new(
            !is_whole && retained.start >= from,
            settings.is_compacted && has_gaps,
            settings.min_retention,
        )
    });
    Ok(partitions.collect())
}

/// The offsets to read in each partition of a topic. They cover the records of all rows being checked.
struct ReadRange {
    from: Offsets,
    to: Offsets,
    settings: TopicSettings,
}

impl ReadRange {
    /// Finds the range for rows that were created at or after `first_created`. Returns `None` if the topic does not
    /// exist.
    async fn of(kafka: &KafkaOptions, topic: &str, first_created: SystemTime) -> Result<Option<Self>> {
        let retained = match ranges::retained(kafka, topic).await {
            Err(messaging::Error::NoTopic(_)) => return Ok(None),
            retained => retained?,
        };
        let settings = topic_settings(kafka, topic, TIMEOUT).await;
        let settings =
            settings.context("cannot read the cleanup.policy, which needs the DescribeConfigs ACL")?;
        let from = if settings.is_compacted {
            // Read a compacted topic from its start. A lookup by time would skip any gap before the first remaining
            // record, and such gaps are the evidence that compaction has removed records.
            retained.start
        } else {
            let since = first_created.checked_sub(CLOCK_SKEW).map_or(0, unix_ms);
            let (client, topics) = (Group::new(kafka, "brew-reader")?, [topic.to_owned()]);
            retained.end.zip(&client.at_time(&topics, since).await?, i64::min)
        };
        Ok(Some(Self { from, to: retained.end, settings }))
    }
}

fn fact_of(record: &Received) -> Option<Fact> {
    Some(Fact::Record(Record {
        event: (record.header(header::EVENT_ID)?.parse().ok()?, record.outbox_id()?),
        content: Content::new(&record.topic, &record.key, ValueDigest::of_record(&record.payload)),
        partition: record.partition,
        offset: record.offset,
        after: record.predecessors().map(|found| found.to_string()),
    }))
}
