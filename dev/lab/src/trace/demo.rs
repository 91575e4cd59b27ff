//! Starts a shop with Jaeger, places one order and shows its trace.

use std::{
    process::{ExitCode, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use local_dev::{
    local::{self, State},
    profile::Profile,
};
use telemetry::output::{line, note};
use tokio::process::Command;

use super::{Args, Jaeger};
use crate::shop;

#[derive(clap::Args)]
pub struct DemoArgs {
    /// Items to order, as SKU=QUANTITY. The quantity defaults to 1.
    #[arg(default_values = ["latte=2", "croissant=1"])]
    lines: Vec<String>,
    /// Also show the spans of SQL statements.
    #[arg(long)]
    statements: bool,
}

/// Starts a shop on temporary servers, places one order and prints its trace. The servers are deleted afterwards. Uses
/// the Jaeger at `JAEGER_URL` and `OTEL_EXPORTER_OTLP_ENDPOINT`, or else starts one in Docker.
pub(crate) async fn demo(args: DemoArgs) -> anyhow::Result<ExitCode> {
    let profile = Profile { jaeger: true, ..Profile::named("trace-demo") };
    local::with_servers(&profile, async |state| trace_one_order(&profile, state, args).await).await
}

async fn trace_one_order(profile: &Profile, state: State, args: DemoArgs) -> anyhow::Result<ExitCode> {
    let began = Instant::now();
    let url = state.jaeger()?.url.clone();
    shop::prepare(profile).await?;
    let shop = shop::open(&state, 0).await?;
    note(format_args!("brewctl order place {}", args.lines.join(" ")));
    let place = [vec!["place".to_owned()], args.lines].concat();
    let order_id = order(&state, &shop.orders_url, &place).await?;
    note(format_args!("brewctl order watch {order_id}"));
    let changes = order(&state, &shop.orders_url, &["watch".to_owned(), order_id.clone()]).await?;
    changes.lines().for_each(line);
    note(format_args!("brewctl trace {order_id} --check"));
    // Keep the shop running until the trace is complete. inventory-service and payment-service still have to process
    // the order's final event, and each process exports its spans only every 5 s.
    let wait = Duration::from_secs(30);
    let (jaeger, since, statements) = (Jaeger { url, page: None }, began.elapsed(), args.statements);
    let result =
        super::run(Args { order_id, jaeger, check: true, wait, since, statements, json: false }).await;
    shop.close().await?;
    result
}

/// Runs `brewctl order` as a user would, and returns its output.
async fn order(state: &State, url: &str, arguments: &[String]) -> anyhow::Result<String> {
    let output = Command::new(std::env::current_exe()?)
        .arg("order")
        .args(arguments)
        .env("BREW_ORDER_SERVICE", url)
        .envs(state.jaeger()?.variables())
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .kill_on_drop(true)
        .output()
        .await
        .context("failed to run `brewctl order`")?;
    ensure!(output.status.success(), "`brewctl order` exited with {}", output.status);
    Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
}
