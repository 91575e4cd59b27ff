//! `brewctl outbox wait`, with which an application's tests wait for its events to take effect.

use std::{process::ExitCode, time::Duration};

use anyhow::Context;
use cli_common::output::{line, note, printable};
use operations::internal::Outstanding;
use tokio::time::{Instant, sleep, timeout};

use super::PipelineSelector;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A check may outlast --timeout by this much, so that the last one can still report a cause.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selector: PipelineSelector,
    /// How long to wait for events that may still be applied.
    #[arg(long, default_value = "30s", value_parser = humantime::parse_duration)]
    timeout: Duration,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let started = Instant::now();
    let databases = args.selector.all().await?;
    let kafka = args.selector.outboxes.target.kafka(databases.is_shop())?;
    let mut outstanding = Outstanding::new(&databases, &kafka)?;

    loop {
        let check = timeout(CHECK_TIMEOUT, outstanding.check()).await;
        let obstacles = check.context("Postgres or Kafka does not answer")??;
        if obstacles.is_empty() {
            line("all events are applied");
            return Ok(ExitCode::SUCCESS);
        }

        let is_stuck = obstacles.iter().any(|obstacle| obstacle.needs_operator);
        if is_stuck || started.elapsed() >= args.timeout {
            match is_stuck {
                true => note("error: an event is stuck"),
                false => note(format_args!("error: not all events were applied within {:?}", args.timeout)),
            }
            obstacles.iter().for_each(|obstacle| note(format_args!("  {}", printable(&obstacle.text))));
            return Ok(ExitCode::FAILURE);
        }
        sleep(POLL_INTERVAL).await;
    }
}
