//! Rows that cannot be sent, and decisions about them.

use std::process::ExitCode;

use ::outbox::{Action, Parked};
use anyhow::Context;
use clap::{Args, ValueEnum};
use comfy_table::ContentArrangement;
use lab::output::{line, note, table};
use serde_json::json;
use tokio_postgres::Client;

use crate::because::Because;

use super::Which;

/// At most so many are listed, and as many read at once where all are decided about.
const LIMIT: i64 = 1000;

#[derive(Args)]
pub(crate) struct Why {
    #[command(flatten)]
    pub(super) which: Which,
    #[command(flatten)]
    because: Because,
}

#[derive(Args)]
pub(crate) struct Decision {
    #[command(flatten)]
    why: Why,
    /// The ids of the outbox rows.
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    outbox_id: Vec<i64>,
    /// Select every row that failed to publish.
    #[arg(long)]
    all: bool,
    /// Show what would be done without changing anything.
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn list(which: &Which, json: bool) -> anyhow::Result<ExitCode> {
    let found = ::outbox::parked(&which.open().await?, i64::MIN, LIMIT).await?;
    if found.len() as i64 == LIMIT {
        note(format_args!("showing the first {LIMIT} rows; there may be more"));
    }
    if json {
        let all: Vec<_> = found.iter().map(as_json).collect();
        line(serde_json::to_string_pretty(&all)?);
        return Ok(ExitCode::SUCCESS);
    }
    if found.is_empty() {
        note("no rows are parked or waiting for a retry");
        return Ok(ExitCode::SUCCESS);
    }
    let mut table = table();
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(["id", "aggregate", "topic", "type", "state", "age", "attempts", "blocked", "reason"]);
    for one in &found {
        table.add_row([
            one.outbox_id.to_string(),
            one.aggregate_id.clone(),
            one.topic.clone(),
            one.event_type.clone(),
            if one.parked { "parked" } else { "retrying" }.to_owned(),
            format!("{} s", one.age_ms / 1000),
            one.attempts.to_string(),
            one.behind.to_string(),
            one.reason.clone(),
        ]);
    }
    line(table);
    Ok(ExitCode::SUCCESS)
}

fn as_json(one: &Parked) -> serde_json::Value {
    json!({
        "outbox_id": one.outbox_id, "aggregate_id": one.aggregate_id, "topic": one.topic,
        "event_type": one.event_type, "parked": one.parked, "reason": one.reason, "attempts": one.attempts,
        "age_ms": one.age_ms, "behind": one.behind,
    })
}

pub(super) async fn decide(action: Action, decision: Decision) -> anyhow::Result<ExitCode> {
    if action != Action::Redrive && !decision.dry_run {
        decision.why.because.must_be_told()?;
    }
    let mut client = decision.why.which.open().await?;
    let ids = if decision.all { all(&client, action).await? } else { decision.outbox_id.clone() };
    for id in ids {
        match decide_one(&mut client, action, id, &decision).await {
            // A publisher has sent it meanwhile.
            Err(::outbox::Error::NotParked(_)) if decision.all => {}
            decided => decided.with_context(|| format!("failed to {} row {id}", action.as_str()))?,
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// All that there are before the first decision: those that come up behind one that is given up nobody has seen.
async fn all(client: &Client, action: Action) -> Result<Vec<i64>, ::outbox::Error> {
    let (mut ids, mut after) = (Vec::new(), i64::MIN);
    loop {
        let found = ::outbox::parked(client, after, LIMIT).await?;
        let Some(last) = found.last() else { return Ok(ids) };
        after = last.outbox_id;
        let takes = |one: &&Parked| one.parked || action != Action::SkipHead;
        ids.extend(found.iter().filter(takes).map(|one| one.outbox_id));
    }
}

async fn decide_one(
    client: &mut Client,
    action: Action,
    id: i64,
    decision: &Decision,
) -> Result<(), ::outbox::Error> {
    let decider = decision.why.because.decider();
    let row = ::outbox::decide(client, action, id, decider, decision.dry_run).await?;
    line(format_args!(
        "{}{} row {id} of {}, {} row(s) behind it",
        if decision.dry_run { "would " } else { "" },
        action.as_str(),
        row.aggregate_id,
        row.behind
    ));
    if action == Action::Redrive && row.parked && row.behind == 0 {
        note("  if later events of this aggregate were already published, this one arrives out of order");
    }
    Ok(())
}

pub(super) async fn pause(paused: bool, why: &Why) -> anyhow::Result<ExitCode> {
    let mut client = why.which.open().await?;
    let changed = ::outbox::pause(&mut client, paused, why.because.decider()).await?;
    let state = if paused { "paused" } else { "publishing" };
    line(format_args!("{state}{}", if changed { "" } else { " (unchanged)" }));
    Ok(ExitCode::SUCCESS)
}

/// How an outbox is published.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Way {
    /// Poll the outbox table.
    Polling,
    /// Stream the WAL through logical replication.
    Cdc,
}

pub(super) async fn mode(way: Option<Way>, why: &Why) -> anyhow::Result<ExitCode> {
    let mut client = why.which.open().await?;
    let Some(way) = way else {
        line(::outbox::mode(&client).await?.as_str());
        return Ok(ExitCode::SUCCESS);
    };
    let mode = match way {
        Way::Polling => ::outbox::Mode::Polling,
        Way::Cdc => ::outbox::Mode::Cdc,
    };
    if mode == ::outbox::Mode::Cdc {
        note("CDC can start once the currently open transactions have finished; publishing continues");
    }
    let changed = ::outbox::set_mode(&mut client, mode, why.because.decider()).await?;
    line(format_args!("{}{}", mode.as_str(), if changed { "" } else { " (unchanged)" }));
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn rename(name: &str, why: &Why) -> anyhow::Result<ExitCode> {
    let previous = ::outbox::rename(&mut why.which.open().await?, name, why.because.decider()).await?;
    if previous == name {
        line(format_args!("{name} (unchanged)"));
    } else {
        line(format_args!("renamed {previous} to {name}"));
        note(format_args!("for exactly-once delivery, now run: brewctl topics --outbox {name}"));
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn enable_binary(why: &Why) -> anyhow::Result<ExitCode> {
    let changed = ::outbox::enable_binary(&mut why.which.open().await?, why.because.decider()).await?;
    line(if changed { "binary payloads are now enabled" } else { "binary payloads were already enabled" });
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn prune_adopted(why: &Why) -> anyhow::Result<ExitCode> {
    why.because.must_be_told()?;
    let changed = ::outbox::adopt::allow_pruning(&mut why.which.open().await?, why.because.decider()).await?;
    line(if changed {
        "adopted rows will now be pruned like any others"
    } else {
        "no adopted rows are being kept"
    });
    Ok(ExitCode::SUCCESS)
}
