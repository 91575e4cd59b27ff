//! Describes failed outbox rows, waiting events and dead letters in one form, each with a typed cause.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use events::{header, topic};
use inbox::{Parameters, Session, reasons::is_blocked_reason};
use messaging::{
    KafkaOptions,
    admin::topic_settings,
    dead_letter::DeadLetter,
    send_failure::{KafkaError, SendFailure},
};
use serde::Serialize;
use tokio_postgres::{Row, types::Type};
use utoipa::ToSchema;

use crate::{
    Database, Pool, Result,
    actions::{Kind, Target},
    connection::begin_search,
    consumers::access::can_read_receiver_tables,
    dead_letters::{
        Queue,
        index::REDRIVE_BATCH,
        letter::{SKIPPED_REASON, envelope, key, shortened},
        position,
    },
    timestamp,
};

/// The maximum number of failures that are listed for each outbox and each dead letter topic.
pub const MAX_FAILURES: usize = REDRIVE_BATCH;

const LIMIT_TIMEOUT: Duration = Duration::from_secs(1);
const REASON_CHARS: usize = 1000;

/// An event that could not be published or applied.
#[derive(Clone, Serialize, ToSchema)]
pub struct Failure {
    /// Identifies the failure in an action.
    pub target: Target,
    /// `parked`, `retrying` or `dead-lettered`.
    pub state: &'static str,
    /// The Kafka key.
    pub aggregate_id: String,
    /// The event type. It is empty for a record that has none.
    pub event_type: String,
    /// The event's topic.
    pub topic: String,
    /// The kind of failure.
    pub cause: Cause,
    /// The error message of the last attempt.
    pub reason: String,
    /// When the row began to fail, or when the dead letter was written. In RFC 3339 and UTC.
    pub failed_at: String,
    /// The number of failed attempts.
    pub attempts: usize,
    /// For a row, the number of later rows of its aggregate that wait for it.
    pub blocks: i64,
    /// For a dead letter, the start of its value as text, or a note that the value is binary or a tombstone.
    pub preview: Option<String>,
    /// For a dead letter, the position at which its record was first published, as `topic/partition/offset`.
    pub origin: Option<String>,
    /// For a row that is too large, the limit and its setting.
    pub limit: Option<String>,
    /// For a waiting event, its unresolved dead letter.
    #[serde(skip)]
    pub dead_letter: Option<Target>,
    /// For a dead letter, the id of its event.
    #[serde(skip)]
    pub event_id: Option<uuid::Uuid>,
}

/// The failures of one outbox, one receiver or one dead letter topic.
#[derive(Clone, Default, Serialize, ToSchema)]
pub struct FailureList {
    /// The name of the outbox, of the receiver's database or of the dead letter topic.
    pub source: String,
    /// For waiting events, the name of their consumer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer: Option<String>,
    /// The number of failures, which can exceed the length of `failures`.
    pub total: usize,
    /// The first 500 failures, in the order in which they should be redriven.
    pub failures: Vec<Failure>,
}

/// The kind of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "`title` describes each variant")]
pub enum Cause {
    InvalidTopic,
    MissingTopic,
    DeniedTopic,
    TooLarge,
    RefusedByBroker,
    PartitionUnavailable,
    UnreadableRow,
    Bridge,
    UnreadableRecord,
    RejectedByConsumer,
    Blocked,
    Other,
    HandlerFailing,
    HandlerUnavailable,
    NoProof,
    DeadLetterUnwritten,
    SkippedByConsumer,
}

impl Cause {
    /// A heading for the failures that have this cause.
    pub fn title(self) -> &'static str {
        match self {
            Self::InvalidTopic => "The topic name is invalid",
            Self::MissingTopic => "The topic does not exist",
            Self::DeniedTopic => "Kafka's ACLs deny writing to the topic",
            Self::TooLarge => "The record is too large",
            Self::RefusedByBroker => "Kafka refused the record",
            Self::PartitionUnavailable => "The partition accepts no writes",
            Self::UnreadableRow => "The publisher cannot read the row",
            Self::Bridge => "The bridge cannot map the row",
            Self::UnreadableRecord => "The consumer cannot read the record",
            Self::RejectedByConsumer => "The consumer rejected the event",
            Self::Blocked => "An earlier dead letter blocks the aggregate",
            Self::Other => "The publisher cannot send the row",
            Self::HandlerFailing => "The handler fails on the event",
            Self::HandlerUnavailable => "The handler is unavailable or overloaded",
            Self::NoProof => "The handler answered 2xx without storing the event's id",
            Self::DeadLetterUnwritten => "The dead letter cannot be written",
            Self::SkippedByConsumer => "The consumer skipped the event",
        }
    }

    fn of_row(reason: &str) -> Self {
        match SendFailure::parse(reason) {
            SendFailure::InvalidTopic => Self::InvalidTopic,
            SendFailure::MissingTopic => Self::MissingTopic,
            SendFailure::DeniedTopic => Self::DeniedTopic,
            SendFailure::TooLarge => Self::TooLarge,
            SendFailure::UnreadableRow => Self::UnreadableRow,
            SendFailure::UnmappedByBridge => Self::Bridge,
            SendFailure::Record(_) => Self::RefusedByBroker,
            SendFailure::Partition(_) => Self::PartitionUnavailable,
            SendFailure::UnmappedByConnector
            | SendFailure::RestoredLayout
            | SendFailure::PartitionerConflict
            | SendFailure::InvalidLayout
            | SendFailure::PendingCheck
            | SendFailure::ForeignCluster
            | SendFailure::Client(_) => Self::Other,
        }
    }

    /// `failure` is the column of that name in `inbox_waiting`.
    fn of_waiting_event(failure: &str, has_id: bool) -> Self {
        match failure {
            "dead_letter" => Self::DeadLetterUnwritten,
            _ if !has_id => Self::UnreadableRecord,
            "rejected" => Self::RejectedByConsumer,
            "unavailable" => Self::HandlerUnavailable,
            "no_proof" => Self::NoProof,
            _ => Self::HandlerFailing,
        }
    }

    fn of_dead_letter(letter: &DeadLetter) -> Self {
        if is_blocked_reason(&letter.reason) {
            Self::Blocked
        } else if letter.reason.starts_with(SKIPPED_REASON) {
            Self::SkippedByConsumer
        } else if envelope(letter).is_none() || letter.reason.starts_with("payload cannot be read") {
            Self::UnreadableRecord
        } else {
            Self::RejectedByConsumer
        }
    }
}

/// Lists up to `limit` of an outbox's parked and retrying rows, oldest first.
pub async fn of_outbox(pool: &mut Pool, database: &Database, limit: usize) -> Result<Vec<Failure>> {
    let mut client = pool.take(database).await?;
    outbox::install::require_current(&client).await?;
    let tx = begin_search(&mut client).await?;
    let rows = outbox::admin::parked(tx.client(), i64::MIN, limit as i64).await?;
    tx.commit().await?;
    pool.give_back(database, client);
    let failure = |row: outbox::admin::Parked| Failure {
        target: Target::new(Kind::Row, &database.name, row.outbox_id),
        state: if row.parked { "parked" } else { "retrying" },
        aggregate_id: row.aggregate_id,
        event_type: row.event_type,
        topic: row.topic,
        cause: Cause::of_row(&row.reason),
        reason: row.reason,
        failed_at: timestamp::format(
            SystemTime::now() - Duration::from_millis(row.age_ms.max(0).unsigned_abs()),
        ),
        attempts: usize::try_from(row.attempts).unwrap_or_default(),
        blocks: row.behind,
        preview: None,
        dead_letter: None,
        event_id: None,
        origin: None,
        limit: None,
    };
    Ok(rows.into_iter().map(failure).collect())
}

/// Lists up to `limit` of a receiver's parked and retrying events, oldest first.
pub async fn waiting_failures(
    pool: &mut Pool,
    database: &Database,
    consumer: &str,
    limit: usize,
) -> Result<Vec<Failure>> {
    let mut client = pool.take(database).await?;
    let mut rows = Vec::new();

    if can_read_receiver_tables(&client).await? {
        let tx = begin_search(&mut client).await?;
        let values: &Parameters<'_> = &[
            (&(limit as i64), Type::INT8),
            (&header::EVENT_TYPE.as_bytes(), Type::BYTEA),
            (&header::CLOUDEVENTS_TYPE.as_bytes(), Type::BYTEA),
        ];
        rows = Session::new(tx.client(), consumer)
            .query(include_str!("consumers/failed_events.sql"), values)
            .await?;
        tx.commit().await?;
    }

    pool.give_back(database, client);
    rows.iter().map(|row| waiting_failure(row, database, consumer)).collect()
}

fn waiting_failure(row: &Row, database: &Database, consumer: &str) -> Result<Failure> {
    let topic: String = row.try_get("topic")?;
    let partition: Option<i32> = row.try_get("dead_letter_partition")?;
    let offset: Option<i64> = row.try_get("dead_letter_offset")?;
    let dead_letter = partition.zip(offset).map(|(partition, offset)| {
        Target::new(Kind::DeadLetter, &topic::dead_letter(&topic, consumer), format!("{partition}:{offset}"))
    });

    Ok(Failure {
        target: Target::new(Kind::WaitingEvent, &database.name, row.try_get::<_, i64>("id")?),
        state: if row.try_get("is_parked")? { "parked" } else { "retrying" },
        aggregate_id: row.try_get("aggregate_id")?,
        event_type: shortened(&String::from_utf8_lossy(row.try_get::<_, &[u8]>("event_type")?)),
        topic,
        cause: Cause::of_waiting_event(row.try_get::<_, &str>("failure")?, row.try_get("has_id")?),
        reason: row.try_get("last_error")?,
        failed_at: timestamp::format(row.try_get("stored_at")?),
        attempts: row.try_get::<_, i32>("attempts")? as usize,
        blocks: row.try_get("blocks")?,
        preview: Some(preview(
            row.try_get::<_, &[u8]>("value_start")?,
            row.try_get::<_, i32>("value_bytes")? as usize,
        )),
        origin: None,
        limit: None,
        dead_letter,
        event_id: None,
    })
}

/// Fills in [`Failure::limit`].
pub async fn add_limits(failures: &mut [Failure], kafka: &KafkaOptions) {
    let mut by_topic = BTreeMap::new();
    for failure in failures {
        if failure.cause == Cause::TooLarge {
            failure.limit = Some("The limit is the publisher's kafka.max_message_bytes.".to_owned());
        } else if failure.cause == Cause::RefusedByBroker
            && matches!(
                KafkaError::parse(&failure.reason),
                KafkaError::OverMessageLimit | KafkaError::OverSegmentSize
            )
        {
            if !by_topic.contains_key(&failure.topic) {
                let settings = topic_settings(kafka, &failure.topic, LIMIT_TIMEOUT).await;
                let value =
                    settings.map_or("unknown".to_owned(), |found| found.max_request_bytes.to_string());
                by_topic.insert(failure.topic.clone(), format!("The topic's max.message.bytes is {value}."));
            }
            failure.limit = by_topic.get(&failure.topic).cloned();
        }
    }
}

/// Describes `letters`, which `queue` has just loaded.
pub(crate) fn of_dead_letters(queue: &Queue, letters: &[DeadLetter]) -> impl Iterator<Item = Failure> {
    letters.iter().map(|letter| Failure {
        target: Target::new(Kind::DeadLetter, &queue.topic, position(&letter.received.place())),
        state: "dead-lettered",
        aggregate_id: key(letter),
        event_type: shortened(letter.received.header(header::EVENT_TYPE).unwrap_or_default()),
        topic: queue.event_topic.clone(),
        cause: Cause::of_dead_letter(letter),
        reason: without_source_line(&letter.reason).chars().take(REASON_CHARS).collect(),
        failed_at: timestamp::parse(&letter.at).map(timestamp::format).unwrap_or_default(),
        attempts: queue.attempts(letter),
        blocks: 0,
        origin: Some(letter.first_place.to_string()),
        limit: None,
        preview: Some(preview(&letter.received.payload, letter.received.payload.len())),
        dead_letter: None,
        event_id: envelope(letter).map(|event| event.event_id.0),
    })
}

/// Describes a value that has the size `bytes`, and begins with `start`.
fn preview(start: &[u8], bytes: usize) -> String {
    let text = match std::str::from_utf8(start) {
        // `start` can end inside a character.
        Err(error) if start.len() < bytes && error.error_len().is_none() => {
            std::str::from_utf8(&start[..error.valid_up_to()])
        }
        text => text,
    };

    match text {
        Ok("") => "Tombstone or empty value".to_owned(),
        Ok(text) if !text.contains(|c: char| c.is_control() && !c.is_whitespace()) => shortened(text),
        _ => format!("Binary value of {bytes} bytes"),
    }
}

/// Removes the line number in Postgres's own source code, which sqlx appends to a database error.
fn without_source_line(reason: &str) -> &str {
    match reason.rsplit_once(" at line ") {
        Some((message, line)) if message.contains("from database") && line.parse::<u32>().is_ok() => message,
        _ => reason,
    }
}

#[cfg(test)]
mod tests {
    use messaging::producer::RefusedReason;

    use super::*;

    #[test]
    fn each_message_of_the_producer_maps_to_its_own_cause() {
        for (reason, cause) in [
            (RefusedReason::TopicName, Cause::InvalidTopic),
            (RefusedReason::TooLarge { bytes: 2, limit: 1 }, Cause::TooLarge),
            (RefusedReason::Rejected("topic x".to_owned()), Cause::RefusedByBroker),
            (RefusedReason::PartitionAway("no leader"), Cause::PartitionUnavailable),
        ] {
            assert_eq!(Cause::of_row(&reason.to_string()), cause);
        }
    }
}
