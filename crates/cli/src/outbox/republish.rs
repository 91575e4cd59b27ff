//! `brewctl outbox republish`, which makes the publishers send already published rows to Kafka again.

use std::{process::ExitCode, time::SystemTime};

use clap::ArgGroup;
use operations::{pruning::republish_objection, timestamp};
use outbox::{
    admin::{Selection, count_selected, republish, require_unambiguous_ids},
    connector::{NO_STORED_ROWS, is_spill},
};
use telemetry::output::{line, note};
use tokio_postgres::Client;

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
    /// Only rows created at or after this time: 2026-03-01T12:00:00Z, or an age such as 2h.
    #[arg(long, group = "selection", value_parser = timestamp::parse)]
    since: Option<SystemTime>,
    /// Only rows created before this time.
    #[arg(long, group = "selection", value_parser = timestamp::parse)]
    until: Option<SystemTime>,
    /// Only rows last published at or after this time. Use this if Kafka has lost the records of a period.
    #[arg(long, group = "selection", value_name = "TIME", value_parser = timestamp::parse)]
    published_since: Option<SystemTime>,
    /// Only rows last published before this time. Republishing changes that time, so a repeat selects other rows.
    #[arg(long, group = "selection", value_name = "TIME", value_parser = timestamp::parse)]
    published_until: Option<SystemTime>,
    /// Check the selection and count its rows, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Send rows that are over 14 days old, although a consumer that has pruned their ids applies them again.
    #[arg(long)]
    even_if_pruned: bool,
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
    if let Some((since, until)) = args.published_since.zip(args.published_until) {
        anyhow::ensure!(since < until, "--published-since must be earlier than --published-until");
    }
    let selection = Selection {
        topic: args.topic,
        aggregate_id: args.aggregate,
        ids: args.id,
        since: args.since,
        until: args.until,
        published_since: args.published_since,
        published_until: args.published_until,
    };

    let mut client = args.selector.open_to_change().await?;
    if is_spill(&client).await? {
        note(NO_STORED_ROWS);
    }
    require_unambiguous_ids(&client, &selection).await?;
    if let Some(why) = republish_objection(&client, &selection).await? {
        anyhow::ensure!(args.even_if_pruned, "{why}; select newer rows, or pass --even-if-pruned");
        note(format_args!("warning: {why}"));
    }
    args.force.check(args.selector.objection(&client, &selection)).await?;

    let selected = count_selected(&client, &selection).await?;
    let late = count_late_rows(&client, &selection).await?;
    if args.dry_run {
        line(format_args!("would republish {} row(s)", selected.published));
    } else {
        let rows = republish(&mut client, &selection, args.attribution.decider()).await?;
        line(format_args!("republishing {rows} row(s)"));
    }

    if selected.unpublished > 0 {
        note(format_args!(
            "{} more row(s) match, but are already pending, parked or discarded",
            selected.unpublished
        ));
    }
    if late > 0 {
        note(format_args!(
            "{late} row(s) were created before --since, but published after it; --published-since selects them too"
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Counts the rows that `--since` leaves out although Kafka has received them since then, for example after a backlog.
/// An operator who is repairing a loss in Kafka needs them too.
async fn count_late_rows(client: &Client, selection: &Selection) -> anyhow::Result<i64> {
    if selection.since.is_none() {
        return Ok(0);
    }
    let late = Selection {
        since: None,
        until: selection.since,
        published_since: selection.published_since.max(selection.since),
        ..selection.clone()
    };
    Ok(count_selected(client, &late).await?.published)
}
