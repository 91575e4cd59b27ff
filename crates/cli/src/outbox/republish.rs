//! `brewctl outbox republish`, which makes the publishers send already published rows to Kafka again.

use std::{process::ExitCode, time::SystemTime};

use clap::ArgGroup;
use operations::timestamp;
use outbox::{
    admin::Selection,
    connector::{NO_STORED_ROWS, is_spill},
};
use telemetry::output::{line, note};

use super::selector::OutboxSelector;
use crate::{attribution::Attribution, force::Force};

#[derive(clap::Args)]
#[command(group = ArgGroup::new("selection").required(true).multiple(true))]
pub(crate) struct Args {
    #[command(flatten)]
    selector: OutboxSelector,
    /// Only rows for this topic.
    #[arg(long, group = "selection")]
    topic: Option<String>,
    /// Only rows of this aggregate, for example order-42.
    #[arg(long = "key", alias = "aggregate", value_name = "KEY", group = "selection")]
    aggregate: Option<String>,
    /// Only the rows with these ids, separated by commas.
    #[arg(long, group = "selection", value_delimiter = ',')]
    id: Option<Vec<i64>>,
    /// Only rows published at or after this time: 2026-03-01T12:00:00Z, or an age such as 2h.
    #[arg(long, group = "selection", value_parser = timestamp::parse)]
    since: Option<SystemTime>,
    /// Only rows published before this time.
    #[arg(long, group = "selection", value_parser = timestamp::parse)]
    until: Option<SystemTime>,
    /// Count the rows and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    force: Force,
    #[command(flatten)]
    attribution: Attribution,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    args.attribution.require_reason(args.dry_run)?;
    if let Some((since, until)) = args.since.zip(args.until) {
        anyhow::ensure!(since < until, "--since must be earlier than --until");
    }
    let selection = Selection {
        topic: args.topic,
        aggregate_id: args.aggregate,
        ids: args.id,
        since: args.since,
        until: args.until,
    };

    let mut client = args.selector.open_to_change().await?;
    if is_spill(&client).await? {
        note(NO_STORED_ROWS);
    }
    outbox::admin::require_unambiguous_ids(&client, &selection).await?;
    args.force.check(args.selector.objection(&client, &selection)).await?;
    let rows =
        outbox::admin::republish(&mut client, &selection, args.attribution.decider(), args.dry_run).await?;
    line(format_args!("{} {rows} row(s)", if args.dry_run { "would republish" } else { "republishing" }));
    Ok(ExitCode::SUCCESS)
}
