//! Checks that the dead letters of watched consumers are retained for long enough.

use std::time::Duration;

use inbox::{Schema, watches};
use messaging::{KafkaOptions, admin::topic_settings};
use outbox::Error;
use tokio_postgres::Client;

use super::report::Report;

/// A dead letter must at least outlast a long weekend.
const MIN_RETENTION: Duration = Duration::from_hours(3 * 24);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether the database has a current inbox with a watch that this login may read.
pub(super) async fn check(client: &Client, kafka: &KafkaOptions, report: &mut Report) -> Result<bool, Error> {
    if Schema::read(client).await? != Schema::Current {
        return Ok(false);
    }

    let watches = watches::all(client).await?;
    for watch in &watches {
        for topic in &watch.registration.topics {
            check_retention(&events::topic::dead_letter(topic, &watch.registration.consumer), kafka, report)
                .await;
        }
    }
    Ok(!watches.is_empty())
}

async fn check_retention(topic: &str, kafka: &KafkaOptions, report: &mut Report) {
    match topic_settings(kafka, topic, TIMEOUT).await {
        Err(error) => report.warning(
            format_args!("the retention of {topic} was not checked: {}", telemetry::chain(&error)),
            "create the topic, or grant the Kafka login DescribeConfigs on it",
        ),
        Ok(found) if found.is_compacted || found.min_retention < MIN_RETENTION => report.problem(
            format_args!("{topic} can delete the dead letters of skipped events within three days"),
            "set its cleanup.policy to delete, raise its retention.ms, and set its retention.bytes to -1",
        ),
        Ok(_) => report.ok(format_args!("{topic} retains the dead letters of skipped events")),
    }
}
