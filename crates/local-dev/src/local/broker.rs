//! Runs the embedded broker, an in-memory substitute for Kafka, as a separate process.

use std::path::Path;

use anyhow::Context;
use messaging::EmbeddedBroker;
use telemetry::output::line;

use crate::interrupt::Interrupt;

const PREFIX: &str = "embedded broker at ";

pub(crate) async fn serve() -> anyhow::Result<()> {
    let interrupt = Interrupt::listen()?;
    // The embedded broker does not support CreateTopics, so it starts with all topics.
    let topics: Vec<(String, usize)> =
        operations::topics::topic_specs().into_iter().map(|spec| (spec.name, spec.partitions)).collect();
    let broker = EmbeddedBroker::start(&topics)?;
    line(format_args!("{PREFIX}{}", broker.brokers()));
    interrupt.wait().await;
    Ok(())
}

/// Returns the address that the broker has printed to `log`.
pub(crate) fn address(log: &Path) -> anyhow::Result<String> {
    let text = std::fs::read_to_string(log).context("failed to read the embedded broker's log")?;
    let brokers = text.lines().find_map(|text| text.strip_prefix(PREFIX));
    Ok(brokers.context("the broker has not printed its address")?.to_owned())
}
