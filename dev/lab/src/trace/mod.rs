//! `brewctl trace`: fetches an order's trace from Jaeger, and prints it as a waterfall chart with a link to the Jaeger
//! UI. With `--check`, it also checks that the trace is complete.

mod check;
mod demo;
mod jaeger;
mod waterfall;

use std::{
    collections::BTreeSet,
    process::ExitCode,
    time::{Duration, SystemTime},
};

use anyhow::bail;
use serde_json::{Value as Json, json};
use telemetry::output::{line, note, printable, verdict};

use jaeger::{Span, Trace};

pub(crate) use demo::{DemoArgs, demo};
pub(crate) use jaeger::Jaeger;

/// The wait between two queries to Jaeger. Services export their spans every few seconds.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(clap::Args)]
pub struct Args {
    /// The order id, for example order-42.
    order_id: String,
    #[command(flatten)]
    jaeger: Jaeger,
    /// Fail unless the order has exactly one complete trace.
    ///
    /// A complete trace has one root and no orphan spans. Each event in it is sent, and is processed by every consumer
    /// of its topic. A killed process can lose spans, which also fails the check.
    #[arg(long)]
    check: bool,
    /// How long --check waits for missing spans. Services export spans every 5 s.
    #[arg(long, default_value = "15s", value_parser = humantime::parse_duration)]
    wait: Duration,
    /// Ignore traces older than this. Useful after a database reset, when ids restart at order-1.
    #[arg(long, default_value = "2days", value_parser = humantime::parse_duration)]
    since: Duration,
    /// Also show the spans of SQL statements.
    #[arg(long)]
    statements: bool,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

/// Prints an order's trace and returns whether it is complete. Ignores traces older than `since`.
pub(crate) async fn show_checked(
    order_id: &str,
    jaeger: &Jaeger,
    wait: Duration,
    since: Duration,
) -> anyhow::Result<bool> {
    let (order_id, jaeger) = (order_id.to_owned(), jaeger.clone());
    let args = Args { order_id, jaeger, check: true, wait, since, statements: false, json: false };
    Ok(run(args).await? == ExitCode::SUCCESS)
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let (traces, problems) = fetch_traces(&args).await?;
    if args.json {
        let traces: Vec<Json> = traces.iter().map(|trace| as_json(trace, &args.jaeger)).collect();
        line(format_args!(
            "{:#}",
            json!({"order_id": args.order_id, "traces": traces, "problems": problems})
        ));
    } else {
        if traces.is_empty() {
            bail!(
                "Jaeger at {} has no trace for {}. Check that the services run with \
                 OTEL_EXPORTER_OTLP_ENDPOINT set. Spans take up to 5 s to arrive, and an in-memory Jaeger \
                 loses them when it restarts",
                args.jaeger.url,
                args.order_id
            );
        }
        for trace in &traces {
            show(trace, &args);
        }
    }
    if !args.check {
        return Ok(ExitCode::SUCCESS);
    }
    for problem in &problems {
        note(format_args!("{} {problem}", verdict("✗", false)));
    }
    if problems.is_empty() {
        note(format_args!("check: {}", verdict("one trace, one root, every service", true)));
        Ok(ExitCode::SUCCESS)
    } else {
        note(format_args!("check: {}", verdict("the trace is missing, incomplete or malformed", false)));
        Ok(ExitCode::FAILURE)
    }
}

/// Returns the order's traces and the problems found in them. With `--check`, polls Jaeger until there are no problems
/// or the `--wait` time has passed.
async fn fetch_traces(args: &Args) -> anyhow::Result<(Vec<Trace>, Vec<String>)> {
    let since = SystemTime::now().checked_sub(args.since).unwrap_or(SystemTime::UNIX_EPOCH);
    let deadline = tokio::time::Instant::now() + args.wait;
    loop {
        let traces = args.jaeger.traces_of(&args.order_id, since).await?;
        let problems = check::problems(&traces);
        if !args.check || problems.is_empty() || tokio::time::Instant::now() >= deadline {
            return Ok((traces, problems));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn show(trace: &Trace, args: &Args) {
    waterfall::lines(trace, args.statements).into_iter().for_each(line);

    let services: BTreeSet<&str> = trace.spans.iter().map(|span| span.service.as_str()).collect();
    let statements = trace.spans.iter().filter(|span| span.is_statement()).count();
    let (begin, end) = waterfall::range(trace);
    let hidden = if args.statements { "" } else { ", --statements shows them" };
    line(format_args!(
        "{}: {} ms, {} services, {} spans ({statements} for SQL statements{hidden})",
        args.order_id,
        waterfall::ms(end - begin),
        services.len(),
        trace.spans.len(),
    ));
    line(format_args!(
        "outcome: {}",
        printable(trace.outcome().as_deref().unwrap_or("not in the trace yet"))
    ));
    line(args.jaeger.link(&trace.id));
}

fn as_json(trace: &Trace, jaeger: &Jaeger) -> Json {
    let span = |span: &Span| {
        json!({
            "span_id": span.id, "parent_id": span.parent, "service": span.service, "name": span.name,
            "start_us": span.start_us, "took_us": span.took_us, "tags": span.tags,
        })
    };
    json!({
        "trace_id": trace.id, "link": jaeger.link(&trace.id),
        "spans": trace.spans.iter().map(span).collect::<Vec<_>>(),
    })
}
