//! The commands that change a setting of the whole outbox: `pause`, `resume`, `mode`, `rename`, `enable-binary`,
//! `accept-gap` and `prune-adopted`.

use std::{process::ExitCode, time::Duration};

use clap::{Args, ValueEnum};
use outbox::connector::{self, Acceptance, Skip};
use telemetry::output::{line, note, printable};

use super::selector::OutboxSelector;
use crate::attribution::Attribution;

/// A suspended command keeps a lock that publishers need for at most this long.
const MAX_SILENCE: Duration = Duration::from_secs(30);

#[derive(Args)]
pub(crate) struct Change {
    #[command(flatten)]
    selector: OutboxSelector,
    #[command(flatten)]
    attribution: Attribution,
}

pub(super) async fn pause(paused: bool, change: &Change) -> anyhow::Result<ExitCode> {
    let mut client = change.selector.open_to_change().await?;
    let changed = outbox::admin::pause(&mut client, paused, change.attribution.decider()).await?;
    let state = if paused { "paused" } else { "publishing" };
    line(format_args!("{state}{}", if changed { "" } else { " (unchanged)" }));
    Ok(ExitCode::SUCCESS)
}

#[derive(Args)]
pub(crate) struct AcceptGap {
    /// Also discard all unread events of the slot.
    #[arg(long)]
    from_now: bool,
    /// Also skip the WAL that Postgres cannot decode, because the publication did not exist. This can include events
    /// that overlap the end of that period, or that lie between two such periods.
    #[arg(long, conflicts_with = "from_now")]
    skip_unreadable: bool,
    /// A table that keeps a row filter or stays outside the publication, as `doctor` names it. The omitted rows are
    /// never published.
    #[arg(long = "table", value_name = "TABLE")]
    tables: Vec<String>,
    #[command(flatten)]
    change: Change,
}

pub(super) async fn accept_gap(args: &AcceptGap) -> anyhow::Result<ExitCode> {
    let Change { selector, attribution } = &args.change;
    attribution.require_reason(false)?;
    let skip = match args {
        AcceptGap { from_now: true, .. } => Skip::Everything,
        AcceptGap { skip_unreadable: true, .. } => Skip::Unreadable,
        _ => Skip::Nothing,
    };

    let database = selector.one_to_change().await?;
    let mut client = database.open_outbox().await?;
    outbox::connection::limit_silence(&client, MAX_SILENCE).await?;
    let acceptance = Acceptance { skip, tables: &args.tables, decider: attribution.decider() };
    let gaps = connector::accept_gap(&mut client, &database.url, acceptance).await?;

    gaps.iter().for_each(|gap| line(format_args!("accepted: {}", printable(gap))));
    if gaps.is_empty() {
        line("the stream has no gap");
    }
    Ok(ExitCode::SUCCESS)
}

/// How an outbox is published.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum ModeArg {
    /// Poll the outbox table.
    Polling,
    /// Stream the WAL through logical replication.
    Cdc,
}

pub(super) async fn mode(requested: Option<ModeArg>, change: &Change) -> anyhow::Result<ExitCode> {
    let Some(requested) = requested else {
        line(outbox::cdc::mode(&change.selector.open().await?).await?.as_str());
        return Ok(ExitCode::SUCCESS);
    };
    let mut client = change.selector.open_to_change().await?;
    let mode = match requested {
        ModeArg::Polling => outbox::cdc::Mode::Polling,
        ModeArg::Cdc => outbox::cdc::Mode::Cdc,
    };
    if mode == outbox::cdc::Mode::Cdc {
        outbox::connection::limit_silence(&client, MAX_SILENCE).await?;
        note("CDC can start once the currently open transactions have finished; publishing continues");
    }
    let changed = outbox::cdc::set_mode(&mut client, mode, change.attribution.decider()).await?;
    line(format_args!("{}{}", mode.as_str(), if changed { "" } else { " (unchanged)" }));
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn rename(name: &str, change: &Change) -> anyhow::Result<ExitCode> {
    let mut client = change.selector.open_to_change().await?;
    let previous = outbox::admin::rename(&mut client, name, change.attribution.decider()).await?;
    if previous == name {
        line(format_args!("{name} (unchanged)"));
    } else {
        line(format_args!("renamed {previous} to {name}"));
        note(format_args!("for exactly-once delivery, now run: brewctl topics --outbox {name}"));
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn enable_binary(change: &Change) -> anyhow::Result<ExitCode> {
    let mut client = change.selector.open_to_change().await?;
    let changed = outbox::admin::enable_binary(&mut client, change.attribution.decider()).await?;
    line(if changed { "binary payloads are now enabled" } else { "binary payloads were already enabled" });
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn prune_adopted(change: &Change) -> anyhow::Result<ExitCode> {
    change.attribution.require_reason(false)?;
    let mut client = change.selector.open_to_change().await?;
    let changed = outbox::install::adopt::allow_pruning(&mut client, change.attribution.decider()).await?;
    line(if changed {
        "adopted rows will now be pruned like any others"
    } else {
        "no adopted rows are being kept"
    });
    Ok(ExitCode::SUCCESS)
}
