//! `brewctl demo`: crashes a publisher, then runs orders through the whole shop. It prints each step, its result and
//! the guarantee that the result demonstrates.

mod saga;
mod stack;
mod step_log;

use std::{process::ExitCode, time::Instant};

use anyhow::{Context, ensure};
use local_dev::{
    local::{self, State},
    profile::Profile,
};
use operations::shop::{login::Login, verify};
use telemetry::output::line;

use crate::steps;
use step_log::{StepLog, conclude, show};

#[derive(clap::Args)]
pub struct Args {
    /// Number of orders to place before the crash.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    count: u32,
    /// Number of rows in the batch that the crash interrupts. Must not exceed --count.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    batch_size: u32,
    /// URL of order-service in a running shop. With this option, the demo does not start or kill any process.
    ///
    /// It checks one trace if JAEGER_URL is set. It runs `verify` if DATABASE_URL and KAFKA_BROKERS are set.
    #[arg(long, env = "BREW_ORDER_SERVICE")]
    order_service: Option<String>,
    #[command(flatten)]
    login: Login,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    if let Some(order_service) = &args.order_service {
        return stack::run(&args.login.server(order_service)?).await;
    }
    ensure!(args.batch_size <= args.count, "--batch-size must not exceed --count");
    let began = Instant::now();
    let profile = Profile::named("demo");
    let (log, setting, findings) =
        local::with_servers(&profile, async |state| run_steps(&state, &args).await).await?;
    show(&log, &setting);
    line(verify::summary(&findings));
    Ok(conclude(
        &log,
        "the crash left duplicates, each event took effect once, and every order finished",
        began,
    ))
}

async fn run_steps(
    state: &State,
    args: &Args,
) -> anyhow::Result<(StepLog, Vec<String>, Vec<verify::Finding>)> {
    let mut log = StepLog::default();
    crash_publisher(state, args, &mut log).await?;
    let findings = saga::run(state, &mut log).await?;
    Ok((log, state.describe_narrowly(), findings))
}

async fn crash_publisher(state: &State, args: &Args, log: &mut StepLog) -> anyhow::Result<()> {
    let (count, batch) = (i64::from(args.count), i64::from(args.batch_size));
    steps::prepare_servers(state).await?;
    steps::run_service(state, args.count).await?;
    let orders = steps::db_count(state).await?;
    log.check(
        format!("place {count} orders through gRPC; count orders"),
        orders,
        &count,
        "orders are stored",
    );
    let rows = steps::outbox_count(state).await?;
    log.check("count outbox rows", rows, &count, "each order commits with its event");
    let pending = steps::outbox_pending(state).await?;
    log.check("count pending rows", pending, &count, "placing an order does not need Kafka");

    let crash =
        steps::chaos_kill_publisher(state, args.batch_size, &steps::Delivery::default(), false).await?;
    let published = crash.starting_with("PUB ") as i64;
    let how = if crash.crashed && crash.starting_with("CRASH ") == 1 { "crashed" } else { "did not crash" };
    log.check(
        format!("crash a publisher after {batch} acks"),
        format!("{published} sent, {how}"),
        &format!("{batch} sent, crashed"),
        "records are sent before rows are marked",
    );
    let pending = steps::outbox_pending(state).await?;
    log.check("count pending rows", pending, &count, "the interrupted batch is still pending");

    let run = steps::run_publisher(state, None, &steps::Delivery::default(), false).await?;
    log.check(
        "run a publisher until nothing is pending",
        format!("{} sent", run.starting_with("PUB ")),
        &format!("{count} sent"),
        "no event is lost: pending rows are sent again",
    );
    log.check("count pending rows", steps::outbox_pending(state).await?, &0, "the outbox is drained");
    let records: i64 = steps::end_offsets(state).await?.iter().sum();
    log.check(
        "count records in Kafka",
        records,
        &(count + batch),
        "at least once: the crash left duplicates",
    );

    let run = steps::run_consumer(state, false).await?;
    let sums = run.lines.last().cloned().context("the consumer printed nothing")?;
    log.check(
        "run inventory-service over the topic",
        sums,
        &format!("processed={} inserted={count} skipped={batch}", count + batch),
        "each event takes effect once",
    );
    log.check("count applied events", steps::dup_count(state).await?, &count, "exactly one effect per order");
    Ok(())
}
