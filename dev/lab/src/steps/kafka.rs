//! The steps of the lab tutorial that create and inspect topics.

use std::time::Duration;

use events::topic::ORDERS;
use local_dev::local::State;
use messaging::admin;
use operations::topics::{self, PARTITIONS, TopicNames};

const TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for reading a topic. If a crashed publisher has left a Kafka transaction open, the read blocks until
/// the broker aborts it. This limit therefore exceeds the publisher's `transaction.timeout.ms`, which is 25 s by
/// default.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn topic_create(state: &State) -> anyhow::Result<Vec<String>> {
    Ok(topics::create(&state.kafka_options()?, &TopicNames::SHOP, PARTITIONS, None).await?)
}

/// Returns the end offset of each partition of the orders topic.
pub(crate) async fn end_offsets(state: &State) -> anyhow::Result<Vec<i64>> {
    let ranges = admin::offsets(&state.kafka_options()?, ORDERS, TIMEOUT).await?;
    Ok(ranges.into_iter().map(|range| range.end).collect())
}

/// Counts the records that a `read_committed` consumer receives from the orders topic.
pub(crate) async fn committed_records(state: &State) -> anyhow::Result<u64> {
    let count = |all: &mut u64, _| *all += 1;
    Ok(messaging::reader::fold(&state.kafka_options()?, ORDERS, READ_TIMEOUT, 0, count).await?)
}
