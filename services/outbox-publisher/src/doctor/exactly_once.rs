//! The checks that `doctor` runs on an outbox that uses exactly-once delivery.

use std::time::{Duration, SystemTime};

use messaging::{KafkaOptions, admin, reader::read_from};
use outbox::{Error, lane::Progress};
use tokio_postgres::Client;

use super::{names::rename_fix, query::texts, report::Report};
use crate::settings::Settings;

/// How many offsets to read from the end of each partition of the progress topic. Exactly-once publishers write
/// progress records to that topic. Each record lists rows that were sent. The outbox's shards are divided into four
/// groups, called lanes, and the topic has one partition per lane.
const RECENT_OFFSETS: i64 = 40;
const MAX_BYTES: usize = 8 << 20;
/// Progress records older than this are ignored, because partition maintenance may have deleted the rows that they
/// list. `doctor` would not find those rows, and would wrongly conclude that another outbox wrote the record.
const MAX_RECORD_AGE: Duration = Duration::from_secs(3600);

/// Checks that the outbox is in polling mode and that no other outbox writes to this outbox's progress topic. Returns
/// the name of the progress topic.
pub(super) async fn check(
    client: &Client,
    settings: &Settings,
    report: &mut Report,
) -> Result<String, Error> {
    if texts(client, "select mode from outbox_control").await? == ["cdc"] {
        let found = "exactly-once delivery requires polling, but the outbox is in CDC mode";
        report.problem(found, "brewctl outbox mode polling");
    }
    let name = texts(client, "select outbox_source_name()").await?.concat();
    let topic = events::topic::progress(&name);
    let timeout = settings.relay.connect_timeout();
    // Do not report a missing topic or an unreachable broker here, because `kafka::check` reports them later.
    let Ok(ends) = admin::offsets(&settings.kafka, &topic, timeout).await else { return Ok(topic) };
    for (lane, range) in ends.into_iter().enumerate() {
        match recent_progress(&settings.kafka, &topic, (lane, range.end - RECENT_OFFSETS), timeout).await {
            Ok(records) if has_foreign_record(client, &records).await? => {
                let found = format!(
                    "{topic} lists recent events that this outbox does not have. Unless the database was restored \
                     within the last hour, another outbox is also named {name}"
                );
                // The suffix is unlikely to be in use on this Kafka cluster, whose other outboxes are unknown here.
                let suffix = texts(client, "select left(gen_random_uuid()::text, 6)").await?.concat();
                report.problem(found, rename_fix(&format!("{name:.56}-{suffix}")));
                break;
            }
            // `EndNotReached` is not a problem. It means that the read stopped at an open Kafka transaction, which a
            // `read_committed` consumer cannot read past.
            Ok(_) | Err(messaging::Error::EndNotReached { .. }) => {}
            Err(error) => {
                let fix = format!("grant the Kafka login Read on {topic}");
                report.problem(telemetry::chain(&error), fix);
                break;
            }
        }
    }
    Ok(topic)
}

async fn recent_progress(
    kafka: &KafkaOptions,
    topic: &str,
    from: (usize, i64),
    timeout: Duration,
) -> Result<Vec<Progress>, messaging::Error> {
    let records = read_from(kafka, topic, from, MAX_BYTES, timeout).await?.records;
    let progress =
        records.iter().filter_map(|record| serde_json::from_slice::<Progress>(&record.payload).ok());
    Ok(progress
        .filter(|record| record.newest().is_some_and(|at| at + MAX_RECORD_AGE > SystemTime::now()))
        .collect())
}

async fn has_foreign_record(client: &Client, records: &[Progress]) -> Result<bool, Error> {
    for record in records {
        if record.is_foreign(client).await? {
            return Ok(true);
        }
    }
    Ok(false)
}
