//! `brewctl outbox find`, which follows an event from its outbox row through Kafka to each consumer.

use std::process::ExitCode;

use cli_common::output::{line, note, printable};
use operations::find::{DEFAULT_DEPTH, Event, find};

use super::PipelineSelector;

#[derive(clap::Args)]
#[command(after_help = "Exits with 1 if nothing was found, or if a database or Kafka could not be read.")]
pub(crate) struct Args {
    #[command(flatten)]
    selector: PipelineSelector,
    /// An order id, aggregate id, outbox id or event id.
    id: String,
    /// Search this many of the newest rows of each outbox. A search by outbox id also finds older rows.
    #[arg(long, default_value_t = DEFAULT_DEPTH, value_parser = clap::value_parser!(u32).range(1..))]
    depth: u32,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let databases = args.selector.all().await?;
    let search =
        find(&databases, &args.selector.outboxes.target.kafka(databases.is_shop())?, &args.id, args.depth)
            .await?;
    if args.json {
        line(serde_json::to_string_pretty(&search)?);
    } else {
        search.events.iter().for_each(show);
        note(format_args!("found {} event(s)", search.events.len()));
        // A consumer's offsets reveal it, and a new topic has none before its first record.
        let is_any_published = search.events.iter().any(|event| event.state == "published");
        if is_any_published && search.events.iter().all(|event| event.verdicts.is_empty()) {
            note("no consumer is known; name a consumer's database with --inbox-url");
        }
        search.searched.iter().for_each(|range| note(format_args!("searched {range}")));
        search.problems.iter().for_each(|problem| note(format_args!("error: {problem}")));
    }
    let failed = search.events.is_empty() || !search.problems.is_empty();
    Ok(if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn show(event: &Event) {
    let field = |name: &str, value: &str| line(format_args!("{name:<10} {}", printable(value)));
    field("event", &format!("{} of {}, id {}", event.event_type, event.aggregate_id, event.event_id));
    field(
        "row",
        &format!("{} in {}, {}, created {}", event.outbox_id, event.outbox, event.state, event.created_at),
    );
    event.waits_because.iter().for_each(|cause| field("waiting", cause));
    for (copy, position) in event.records.iter().enumerate() {
        field(if copy == 0 { "record" } else { "duplicate" }, position);
    }
    for verdict in &event.verdicts {
        field("consumer", &format!("{}: {}", verdict.consumer, verdict.outcome));
        verdict.reason.iter().for_each(|reason| field("", reason));
    }
    event.trace_id.iter().for_each(|id| field("trace", id));
    field(if event.payload_kind == "json" { "payload" } else { event.payload_kind }, &event.payload);
    line("");
}
