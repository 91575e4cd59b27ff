//! `brewctl storm --order-service`: places orders at a steady rate on a running shop, and injects no faults itself.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use anyhow::Context;
use futures::{StreamExt, TryStreamExt};
use local_dev::interrupt::Interrupt;
use operations::shop::login::Login;
use telemetry::output::line;
use tokio::{io::AsyncWriteExt, time::MissedTickBehavior};

use super::customers::Customers;

/// How long to keep retrying an order that is not accepted. The retries must outlast a database failover.
pub(super) const RETRY_FOR: Duration = Duration::from_secs(300);
const MAX_WAITING: usize = 200;

#[derive(clap::Args)]
pub(super) struct Steady {
    /// Place orders on the running shop at this URL. With this option, the command does not start a shop, kill
    /// processes or run `verify`.
    #[arg(long, conflicts_with_all = ["orders", "kills", "misbehave", "backlog", "restock"], requires = "journal")]
    pub(super) order_service: Option<String>,
    /// Orders per second, with --order-service.
    #[arg(long, default_value_t = 5, requires = "order_service")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    rate: u32,
    /// How long to place orders, with --order-service. SIGTERM ends this period early.
    #[arg(long, default_value = "10m", requires = "order_service", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Append each order that order-service accepts to this file, for `brewctl verify --acknowledged`.
    #[arg(long, requires = "order_service")]
    journal: Option<PathBuf>,
    #[command(flatten)]
    pub(super) login: Login,
}

pub(super) async fn run(args: &Steady, customers: &Customers<'_>) -> anyhow::Result<ExitCode> {
    let path = args.journal.as_ref().context("--journal is required")?;
    let mut journal = tokio::fs::File::options()
        .create(true)
        .append(true)
        .open(path)
        .await
        .context("cannot open --journal")?;
    let mut pace = tokio::time::interval(Duration::from_secs(1) / args.rate);
    pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let orders = futures::stream::poll_fn(|context| pace.poll_tick(context).map(Some))
        .take_until(tokio::time::timeout(args.duration, Interrupt::listen()?.wait()))
        .enumerate()
        .map(|(number, _)| customers.order(number as u64))
        .buffer_unordered(MAX_WAITING);
    let (mut orders, mut accepted) = (std::pin::pin!(orders), 0);
    while let Some(order) = orders.try_next().await? {
        journal.write_all((serde_json::to_string(&order)? + "\n").as_bytes()).await?;
        journal.flush().await?;
        accepted += 1;
    }
    line(format_args!("accepted={accepted}"));
    Ok(ExitCode::SUCCESS)
}
