//! Finds the dead letters that Kafka has deleted while they were unresolved.
//!
//! A deleted record cannot be read, so the proof that it was no loss must be stored beforehand. A redrive or a discard
//! leaves a row with its position in `dead_letter_decisions`. Any other record that may expire gets a **mark** there:
//! a duplicate, a renewed or healed dead letter, a transaction marker. Every deleted offset without a row is a gap.
//!
//! A mark is a `release` with an empty origin. It matches no dead letter, so it resolves none, in any release.

use std::{collections::BTreeSet, fmt, ops::Range};

use database::Decider;
use events::topic;
use inbox::{Parameters, Session};
use messaging::{KafkaOptions, Offsets};
use tokio_postgres::{Client, types::Type};

use super::{Subscription, replacement::with_decisions, topics};
use crate::{Database, Result, consumers::access::can_read_receiver_tables, error::Context, ranges};

const PARKED: &str = "
    select dead_letter_partition, dead_letter_offset from inbox_waiting
     where (consumer, topic) = ($1, $2) and dead_letter_offset is not null";

/// Counts each partition's offsets below its log start offset ($3) that have no decision, and are not parked ($4, $5).
const COUNT_LOST: &str = "
    select log.partition, log_start, log_start - count(record_offset) as letters
      from unnest($2, $3) as log (partition, log_start)
      left join (select partition, record_offset from decisions
                  union select * from unnest($4, $5)) known
             on known.partition = log.partition and record_offset < log_start
     group by log.partition, log_start
    having log_start > count(record_offset)
     order by log.partition";

/// Marks the offsets from $3 up to but excluding $4 that have no row, and are not among the positions $5 and $6.
const MARK: &str = "
    insert into dead_letter_decisions (action, topic, partition, record_offset, origin, by_whom, why)
    select 'release', $1, partition, record_offset, '', $7, $8
      from (select partition, generate_series(range_start, range_end - 1) as record_offset
              from unnest($2, $3, $4) as marked (partition, range_start, range_end)
            except select * from unnest($5, $6)
            except select partition, record_offset from decisions) unmarked";

/// The partitions and offsets of some records of one dead letter topic.
pub(super) type Positions = BTreeSet<(i32, i64)>;

/// The dead letters of one partition that have expired unresolved. It displays as a gap.
#[derive(Clone)]
pub struct ExpiredLetters {
    topic: String,
    partition: i32,
    log_start: i64,
    count: i64,
}

impl fmt::Display for ExpiredLetters {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, partition, count, .. } = self;
        write!(
            formatter,
            "{topic}/{partition}: Kafka deleted {count} dead letter(s) that nobody had redriven or discarded"
        )
    }
}

impl ExpiredLetters {
    /// Finds the gaps in all dead letter topics of the consumer whose inbox is in `database`.
    pub async fn of_consumer(database: &Database, kafka: &KafkaOptions, consumer: &str) -> Result<Vec<Self>> {
        let client = database.open().await?;
        let mut found = Vec::new();
        for name in topics(kafka).await? {
            let Some(topic) = name.strip_suffix(&topic::dead_letter("", consumer)) else { continue };
            let subscription = Subscription::new(database, topic, consumer);
            let starts = ranges::retained(kafka, &name).await?.start;
            found.extend(Self::before(&client, &subscription, &starts).await?);
        }
        Ok(found)
    }

    /// Finds the gaps of `subscription`, whose dead letter topic now begins at `starts`.
    pub(crate) async fn before(
        client: &Client,
        subscription: &Subscription,
        starts: &Offsets,
    ) -> Result<Vec<Self>> {
        if starts.iter().all(|(_, _, start)| start == 0) {
            return Ok(Vec::new());
        }

        let topic = subscription.dead_letter_topic();
        let (partitions, log_starts): (Vec<i32>, Vec<i64>) =
            starts.iter().map(|(_, partition, start)| (partition, start)).unzip();
        let (parked_partitions, parked_offsets): (Vec<i32>, Vec<i64>) =
            parked(client, subscription).await?.into_iter().unzip();
        let values: &Parameters<'_> = &[
            (&topic, Type::TEXT),
            (&partitions, Type::INT4_ARRAY),
            (&log_starts, Type::INT8_ARRAY),
            (&parked_partitions, Type::INT4_ARRAY),
            (&parked_offsets, Type::INT8_ARRAY),
        ];
        let rows = client.query_typed(&with_decisions(COUNT_LOST), values).await;
        let rows = rows.context("failed to read decisions")?;

        let mut found = Vec::new();
        for row in rows {
            found.push(Self {
                topic: topic.clone(),
                partition: row.try_get("partition")?,
                log_start: row.try_get("log_start")?,
                count: row.try_get("letters")?,
            });
        }
        Ok(found)
    }

    /// Ends this gap.
    pub(crate) async fn accept(&self, client: &Client, decider: Decider<'_>) -> Result<()> {
        mark(client, &self.topic, &[(self.partition, 0..self.log_start)], &Positions::new(), decider).await
    }
}

/// Returns the dead letters of a receiver's waiting events. Such an event has its own copy of the record, so it
/// outlives its dead letter.
pub(super) async fn parked(client: &Client, subscription: &Subscription) -> Result<Positions> {
    if !can_read_receiver_tables(client).await? {
        return Ok(Positions::new());
    }
    let session = Session::new(client, &subscription.consumer);
    let rows = session.query(PARKED, &[(&subscription.topic, Type::TEXT)]).await?;
    rows.iter()
        .map(|row| Ok((row.try_get("dead_letter_partition")?, row.try_get("dead_letter_offset")?)))
        .collect()
}

/// Stores that the records in `ranges` of the dead letter topic `topic` may expire, apart from those in `unresolved`.
pub(super) async fn mark(
    client: &Client,
    topic: &str,
    ranges: &[(i32, Range<i64>)],
    unresolved: &Positions,
    decider: Decider<'_>,
) -> Result<()> {
    let partitions: Vec<i32> = ranges.iter().map(|(partition, _)| *partition).collect();
    let starts: Vec<i64> = ranges.iter().map(|(_, range)| range.start).collect();
    let ends: Vec<i64> = ranges.iter().map(|(_, range)| range.end).collect();
    let (unresolved_partitions, unresolved_offsets): (Vec<i32>, Vec<i64>) =
        unresolved.iter().copied().unzip();

    let values: &Parameters<'_> = &[
        (&topic, Type::TEXT),
        (&partitions, Type::INT4_ARRAY),
        (&starts, Type::INT8_ARRAY),
        (&ends, Type::INT8_ARRAY),
        (&unresolved_partitions, Type::INT4_ARRAY),
        (&unresolved_offsets, Type::INT8_ARRAY),
        (&decider.who, Type::TEXT),
        (&decider.why, Type::TEXT),
    ];
    let marked = client.query_typed(&with_decisions(MARK), values).await;
    marked.context("failed to insert into dead_letter_decisions")?;
    Ok(())
}
