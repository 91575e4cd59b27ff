//! `brewctl demo`: crashes a publisher, then runs orders through the whole shop. It prints each step with its result
//! and what that result proves.

mod saga;
mod stack;

use std::{process::ExitCode, time::Instant};

use anyhow::{Context, bail};
use comfy_table::ContentArrangement;
use local_dev::{
    local::{self, State},
    profile::Profile,
};
use operations::{shop::verify, verify};
use telemetry::output::{line, note, table, verdict};

use crate::steps;

const MAX_COLUMNS: u16 = 100;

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
    login: operations::shop::login::Login,
}

struct Step {
    action: String,
    result: String,
    proves: &'static str,
    passed: bool,
}

/// The steps that have run so far.
#[derive(Default)]
struct StepLog(Vec<Step>);

impl StepLog {
    /// Records and prints a step. The step passes if `actual` equals `expected`.
    fn check<T: PartialEq + std::fmt::Display>(
        &mut self,
        action: impl Into<String>,
        actual: T,
        expected: &T,
        proves: &'static str,
    ) {
        let (action, passed) = (action.into(), actual == *expected);
        let result = if passed { actual.to_string() } else { format!("{actual}, expected {expected}") };
        note(format_args!("  {action}: {result}"));
        self.0.push(Step { action, result, proves, passed });
    }
}

pub async fn run(args: Args) -> anyhow::Result<ExitCode> {
    if let Some(order_service) = &args.order_service {
        return stack::run(&args.login.server(order_service)?).await;
    }
    if args.batch_size > args.count {
        bail!("--batch-size must not exceed --count");
    }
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

/// Prints the demo's verdict and returns its exit code. The verdict is PASS if every step passed, and FAIL otherwise.
/// `meaning` is printed after PASS, and says what the demo has proved.
fn conclude(log: &StepLog, meaning: &str, began: Instant) -> ExitCode {
    let passed = log.0.iter().all(|step| step.passed);
    let text =
        if passed { format!("PASS: {meaning}") } else { "FAIL: see the steps marked with ✗".to_owned() };
    line(format_args!("{}  ({:.1} s)", verdict(&text, passed), began.elapsed().as_secs_f32()));
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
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
    log.check(
        format!("place {count} orders through gRPC; count orders"),
        steps::db_count(state).await?,
        &count,
        "orders are stored",
    );
    log.check(
        "count outbox rows",
        steps::outbox_count(state).await?,
        &count,
        "each order commits with its event",
    );
    log.check(
        "count pending rows",
        steps::outbox_pending(state).await?,
        &count,
        "placing an order does not need Kafka",
    );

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
    log.check(
        "count pending rows",
        steps::outbox_pending(state).await?,
        &count,
        "the interrupted batch is still pending",
    );

    let run = steps::run_publisher(state, None, &steps::Delivery::default(), false).await?.must_succeed()?;
    log.check(
        "run a publisher until nothing is pending",
        format!("{} sent", run.starting_with("PUB ")),
        &format!("{count} sent"),
        "no event is lost: pending rows are sent again",
    );
    log.check("count pending rows", steps::outbox_pending(state).await?, &0, "the outbox is drained");
    log.check(
        "count records in Kafka",
        steps::end_offsets(state, events::topic::ORDERS).await?.iter().sum::<i64>(),
        &(count + batch),
        "at least once: the crash left duplicates",
    );

    let run = steps::run_consumer(state, false).await?.must_succeed()?;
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

fn show(log: &StepLog, setting: &[String]) {
    let mut table = table();
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_width(table.width().unwrap_or(MAX_COLUMNS).min(MAX_COLUMNS));
    table.set_header(["", "step", "result", "what it proves"]);
    for step in &log.0 {
        table.add_row([if step.passed { "✓" } else { "✗" }, &step.action, &step.result, step.proves]);
    }
    line("");
    setting.iter().for_each(line);
    line(table);
}
