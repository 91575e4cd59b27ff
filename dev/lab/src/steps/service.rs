//! The steps of the lab tutorial that run a service until it exits.

use std::{
    os::unix::process::ExitStatusExt,
    process::{ExitStatus, Stdio},
};

use anyhow::{Context, bail};
use local_dev::{local::State, service_command};
use nix::sys::signal::Signal;
use operations::shop::{INVENTORY, ORDERS};
use telemetry::output::line;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

/// The delivery guarantee for order-service's outbox.
#[derive(clap::Args)]
pub struct Delivery {
    /// The delivery guarantee. With exactly-once, a `read_committed` consumer sees no duplicates after a crash.
    #[arg(long, default_value = "at-least-once", value_parser = ["at-least-once", "exactly-once"])]
    delivery: String,
}

impl Default for Delivery {
    fn default() -> Self {
        Self { delivery: "at-least-once".to_owned() }
    }
}

/// The standard output and exit status of a service.
pub(crate) struct Run {
    pub(crate) lines: Vec<String>,
    pub(crate) end: ExitStatus,
    /// Whether the service aborted (SIGABRT), which is how fault injection crashes it.
    pub(crate) crashed: bool,
}

impl Run {
    fn must_succeed(self) -> anyhow::Result<Self> {
        if self.end.success() { Ok(self) } else { bail!("the service exited with {}", self.end) }
    }

    pub(crate) fn starting_with(&self, prefix: &str) -> usize {
        self.lines.iter().filter(|line| line.starts_with(prefix)).count()
    }
}

/// Runs a publisher for order-service's outbox, and makes it crash. The crash happens after Kafka has acknowledged the
/// first batch, but before the rows are marked as published.
pub(crate) async fn chaos_kill_publisher(
    state: &State,
    batch_size: u32,
    delivery: &Delivery,
    echo: bool,
) -> anyhow::Result<Run> {
    let mut publisher = publisher(state, delivery)?;
    publisher.env("BREW_FAULT_INJECTION", "after-ack-before-mark");
    // Let one batch take rows from all 64 shards of the outbox, so that the first batch has the requested size. A lower
    // limit would only leave shards free for other publishers, and none is running.
    publisher.env("BREW__RELAY__MAX_SHARDS", "64");
    publisher.args(["--batch-size", &batch_size.to_string()]);
    run(&mut publisher, echo).await
}

/// Runs a publisher until the outboxes of order-service and inventory-service are drained.
pub(crate) async fn run_publisher(
    state: &State,
    batch_size: Option<u32>,
    delivery: &Delivery,
    echo: bool,
) -> anyhow::Result<Run> {
    let mut publisher = publisher(state, delivery)?;
    publisher.env("BREW__SOURCES__INVENTORY__URL", state.database_url(INVENTORY)?);
    publisher.args(batch_size.map(|size| format!("--batch-size={size}")));
    run(&mut publisher, echo).await?.must_succeed()
}

pub(crate) async fn run_consumer(state: &State, echo: bool) -> anyhow::Result<Run> {
    let mut consumer = service_command("inventory-service")?;
    consumer
        .args(["--exit-when-idle", "--print-records"])
        .env("BREW__DATABASE__URL", state.database_url(INVENTORY)?)
        .env("BREW__GRPC__ADDRESS", "127.0.0.1:0")
        .env("BREW__KAFKA__BROKERS", state.brokers()?);
    run(&mut consumer, echo).await?.must_succeed()
}

pub(crate) fn order_service(state: &State) -> anyhow::Result<Command> {
    let mut command = service_command("order-service")?;
    command
        .env("BREW__DATABASE__URL", state.database_url(ORDERS)?)
        .env("BREW__KAFKA__BROKERS", state.brokers()?)
        // Turn off order-service's background tasks, so that only the user's commands change the data.
        .env("BREW__ORDERS__BACKGROUND", "false")
        // Raise the timeout for an order's stock and payment results to 10 minutes. If the user starts the whole shop
        // later, the order can then still complete instead of being cancelled.
        .env("BREW__ORDERS__ANSWER_TIMEOUT_MS", "600000");
    Ok(command)
}

fn publisher(state: &State, delivery: &Delivery) -> anyhow::Result<Command> {
    let mut command = service_command("outbox-publisher")?;
    command
        .args(["--exit-when-drained", "--print-records"])
        .env("BREW__SOURCES__ORDERS__URL", state.database_url(ORDERS)?)
        .env("BREW__SOURCES__ORDERS__DELIVERY", &delivery.delivery)
        .env("BREW__KAFKA__BROKERS", state.brokers()?);
    Ok(command)
}

/// Runs a service until it exits. With `echo`, also prints its output as it arrives.
async fn run(command: &mut Command, echo: bool) -> anyhow::Result<Run> {
    let mut child = command.stdout(Stdio::piped()).spawn().context("failed to start a service")?;
    let output = child.stdout.take().context("failed to capture the service's output")?;
    let mut reader = BufReader::new(output).lines();
    let mut lines = Vec::new();
    while let Some(text) = reader.next_line().await? {
        if echo {
            line(&text);
        }
        lines.push(text);
    }
    let end = child.wait().await?;
    let crashed = end.signal() == Some(Signal::SIGABRT as i32);
    Ok(Run { lines, end, crashed })
}
