//! The whole story, step by step: what was done, what was seen, what it proves.

mod saga;
mod stack;

use std::{process::ExitCode, time::Instant};

use anyhow::{Context, bail};
use comfy_table::ContentArrangement;
use operations::verify;

use crate::{
    findings,
    local::{self, Profile, State},
    output::{line, note, table, verdict},
    steps,
};

#[derive(clap::Args)]
pub struct Args {
    /// Number of orders to place before the crash.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    count: u32,
    /// Number of rows in the batch that the crash interrupts. Must not exceed --count.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    batch_size: u32,
    /// URL of order-service in a running stack. The demo then starts and kills no processes.
    ///
    /// It checks one trace if JAEGER_URL is set. It runs `verify` if DATABASE_URL and KAFKA_BROKERS are set.
    #[arg(long, env = "BREW_ORDER_SERVICE")]
    order_service: Option<String>,
    #[command(flatten)]
    login: crate::login::Login,
}

struct Step {
    did: String,
    saw: String,
    proves: &'static str,
    good: bool,
}

/// The steps so far.
#[derive(Default)]
struct Story(Vec<Step>);

impl Story {
    /// `seen` must be `wanted`.
    fn tell<T: PartialEq + std::fmt::Display>(
        &mut self,
        did: impl Into<String>,
        seen: T,
        wanted: &T,
        proves: &'static str,
    ) {
        let (did, good) = (did.into(), seen == *wanted);
        let saw = if good { seen.to_string() } else { format!("{seen}, expected {wanted}") };
        note(format_args!("  {did}: {saw}"));
        self.0.push(Step { did, saw, proves, good });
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
    let (story, setting, findings) =
        local::with_servers(&profile, async |state| on_own_infrastructure(&state, &args).await).await?;
    show(&story, &setting);
    findings::show(&findings);
    Ok(conclude(
        &story,
        "the crash left duplicates in Kafka, each event took effect once, and every order finished",
        began,
    ))
}

/// PASS if every step was good, and what that means.
fn conclude(story: &Story, meaning: &str, began: Instant) -> ExitCode {
    let good = story.0.iter().all(|step| step.good);
    let text =
        if good { format!("PASS: {meaning}") } else { "FAIL: see the steps marked with ✗".to_owned() };
    line(format_args!("{}  ({:.1} s)", verdict(&text, good), began.elapsed().as_secs_f32()));
    if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn on_own_infrastructure(
    state: &State,
    args: &Args,
) -> anyhow::Result<(Story, Vec<String>, Vec<verify::Finding>)> {
    let mut story = Story::default();
    tell(state, args, &mut story).await?;
    let findings = saga::tell(state, &mut story).await?;
    Ok((story, state.describe(), findings))
}

async fn tell(state: &State, args: &Args, story: &mut Story) -> anyhow::Result<()> {
    let (count, batch) = (i64::from(args.count), i64::from(args.batch_size));
    steps::db_init(state).await?;
    steps::topic_create(state).await?;
    steps::run_service(state, args.count).await?;
    story.tell(
        format!("place {count} orders through gRPC; count orders"),
        steps::db_count(state).await?,
        &count,
        "orders are stored",
    );
    story.tell(
        "count outbox rows",
        steps::outbox_count(state).await?,
        &count,
        "each order commits with its event",
    );
    story.tell(
        "count pending rows",
        steps::outbox_pending(state).await?,
        &count,
        "placing an order does not need Kafka",
    );

    let crash =
        steps::chaos_kill_publisher(state, args.batch_size, &steps::Delivery::default(), false).await?;
    let published = crash.starting_with("PUB ") as i64;
    let how = if crash.crashed && crash.starting_with("CRASH ") == 1 { "crashed" } else { "did not crash" };
    story.tell(
        format!("crash a publisher after {batch} acks"),
        format!("{published} sent, {how}"),
        &format!("{batch} sent, crashed"),
        "records are sent before rows are marked",
    );
    story.tell(
        "count pending rows",
        steps::outbox_pending(state).await?,
        &count,
        "the interrupted batch is still pending",
    );

    let run = steps::run_publisher(state, None, &steps::Delivery::default(), false).await?.must_succeed()?;
    story.tell(
        "run a publisher until nothing is pending",
        format!("{} sent", run.starting_with("PUB ")),
        &format!("{count} sent"),
        "no event is lost: pending rows are sent again",
    );
    story.tell("count pending rows", steps::outbox_pending(state).await?, &0, "the outbox is drained");
    story.tell(
        "count records in Kafka",
        steps::end_offsets(state, events::topic::ORDERS).await?.iter().sum::<i64>(),
        &(count + batch),
        "at least once: the crash left duplicates",
    );

    let run = steps::run_consumer(state, false).await?.must_succeed()?;
    let sums = run.lines.last().cloned().context("the consumer printed nothing")?;
    story.tell(
        "run inventory-service over the topic",
        sums,
        &format!("processed={} inserted={count} skipped={batch}", count + batch),
        "each event takes effect once",
    );
    story.tell(
        "count applied events",
        steps::dup_count(state).await?,
        &count,
        "exactly one effect per order",
    );
    Ok(())
}

fn show(story: &Story, setting: &[String]) {
    let mut table = table();
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(["", "step", "result", "what it proves"]);
    for step in &story.0 {
        table.add_row([if step.good { "✓" } else { "✗" }, &step.did, &step.saw, step.proves]);
    }
    line("");
    setting.iter().for_each(line);
    line(table);
}
