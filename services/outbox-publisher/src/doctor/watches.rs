//! Checks that the dead letters of watched consumers will not expire before an operator resolves them.

use std::time::Duration;

use inbox::internal::watches::{self, Watch};
use messaging::{KafkaOptions, internal::topic_settings};
use outbox::Error;
use tokio_postgres::Client;

use super::report::Report;

/// A dead letter must at least outlast a long weekend.
const MIN_RETENTION: Duration = Duration::from_hours(3 * 24);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether the database has a watch that this login may read.
pub(super) async fn check(client: &Client, kafka: &KafkaOptions, report: &mut Report) -> Result<bool, Error> {
    let watches = watches::all(client).await?;
    for watch in &watches {
        for topic in &watch.registration.topics {
            check_retention(
                watch,
                &events::topic::dead_letter(topic, &watch.registration.consumer),
                kafka,
                report,
            )
            .await;
        }
    }
    Ok(!watches.is_empty())
}

async fn check_retention(watch: &Watch, topic: &str, kafka: &KafkaOptions, report: &mut Report) {
    let consumer = &watch.registration.consumer;
    match topic_settings(kafka, topic, TIMEOUT).await {
        Err(error) => report.warning(
            format_args!("the retention of {topic} was not checked: {}", telemetry::chain(&error)),
            "create the topic, or grant the Kafka login DescribeConfigs on it",
        ),
        Ok(found) if found.is_compacted || found.min_retention < MIN_RETENTION => report.problem(
            format_args!("{topic} can delete the dead letters of skipped events within three days"),
            "set its cleanup.policy to delete, raise its retention.ms, and set its retention.bytes to -1",
        ),
        Ok(found) if watch.missing_for > found.min_retention / 2 => report.problem(
            format_args!(
                "an unresolved dead letter of {consumer} has used up half of the retention of {topic}"
            ),
            format_args!("brewctl dlq list --of {consumer}, and redrive or discard it"),
        ),
        Ok(_) => report.ok(format_args!("{topic} retains the dead letters of skipped events")),
    }
}
