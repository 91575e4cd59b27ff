//! Runs the embedded broker, an in-memory substitute for Kafka, as a separate process.

use std::{path::Path, time::Duration};

use anyhow::{Context, bail};
use messaging::EmbeddedBroker;

use crate::{interrupt::Interrupt, output::line};

use super::process::{Process, log_tail};

const PREFIX: &str = "embedded broker at ";

#[derive(clap::Args)]
pub struct Args {}

pub(crate) async fn serve(_: Args) -> anyhow::Result<()> {
    let interrupt = Interrupt::listen()?;
    // The embedded broker does not support CreateTopics, so it starts with all topics.
    let topics: Vec<(String, usize)> =
        operations::topics::topic_specs().into_iter().map(|spec| (spec.name, spec.partitions)).collect();
    let broker = EmbeddedBroker::start(&topics)?;
    line(format_args!("{PREFIX}{}", broker.brokers()));
    interrupt.wait().await;
    Ok(())
}

/// Waits up to 10 s for the broker to print its address to `log`, and returns that address.
pub(crate) async fn wait_for_address(log: &Path, process: &Process) -> anyhow::Result<String> {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    loop {
        let text = std::fs::read_to_string(log).context("failed to read the embedded broker's log")?;
        if let Some(brokers) = text.lines().find_map(|text| text.strip_prefix(PREFIX)) {
            return Ok(brokers.to_owned());
        }
        if !process.alive() || tokio::time::Instant::now() > deadline {
            bail!("the embedded broker did not start; {}", log_tail(log));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
