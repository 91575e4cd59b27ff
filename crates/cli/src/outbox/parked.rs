//! Lists, redrives, skips and discards the rows that failed to publish.

use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use comfy_table::ContentArrangement;
use messaging::send_failure::SendFailure;
use operations::compaction::reroute_objection;
use outbox::{
    admin::{Action, Parked, RowSelector, Selection},
    shell_word,
};
use serde_json::json;
use telemetry::output::{line, note, printable, table};
use tokio_postgres::Client;

use super::selector::OutboxSelector;
use crate::{attribution::Attribution, force::Force, offer::offer};

/// The maximum number of rows that `brewctl outbox parked` lists. `--all` also reads the ids in pages of this size.
const LIMIT: i64 = 1000;

#[derive(Args)]
pub(crate) struct Decision {
    #[command(flatten)]
    selector: OutboxSelector,
    #[command(flatten)]
    attribution: Attribution,
    /// The ids of the outbox rows.
    #[arg(required_unless_present_any = ["all", "key"], conflicts_with_all = ["all", "key"])]
    outbox_id: Vec<i64>,
    /// Select the failed events of this key, but not the events behind them. Can be repeated.
    #[arg(long, conflicts_with = "all")]
    key: Vec<String>,
    /// Select every row that failed to publish.
    #[arg(long)]
    all: bool,
    /// Show what would be done without changing anything.
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn list(selector: &OutboxSelector, json: bool) -> anyhow::Result<ExitCode> {
    let found = outbox::admin::parked(&selector.open().await?, i64::MIN, LIMIT).await?;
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
    for row in &found {
        table.add_row([
            row.outbox_id.to_string(),
            printable(&row.aggregate_id),
            printable(&row.topic),
            printable(&row.event_type),
            if row.parked { "parked" } else { "retrying" }.to_owned(),
            format!("{} s", row.age_ms / 1000),
            row.attempts.to_string(),
            row.behind.to_string(),
            printable(&row.reason),
        ]);
    }
    line(table);

    let options = selector.databases.advisor().await.for_outbox(&selector.one().await?);
    offer("check the topics and their settings", &format!("brewctl doctor{options}"));
    offer_other_topic(selector, &found);
    if found.iter().any(|row| row.parked) {
        offer("send them again once the cause is fixed", &selector.command("redrive --all"));
    }
    offer("give them up, so that they never reach Kafka", &selector.command("discard --all --why REASON"));
    Ok(ExitCode::SUCCESS)
}

/// Covers the rows of the first topic that is missing or invalid.
fn offer_other_topic(selector: &OutboxSelector, rows: &[Parked]) {
    let lacks_topic = |row: &&Parked| {
        matches!(SendFailure::parse(&row.reason), SendFailure::MissingTopic | SendFailure::InvalidTopic)
    };
    let Some(Parked { topic, reason, .. }) = rows.iter().find(lacks_topic) else { return };

    if SendFailure::parse(reason) == SendFailure::MissingTopic {
        let options = selector.databases.target.advisor().shared();
        offer(
            "create the topic, if its name is right",
            &format!("brewctl topics{options} --topic {}", shell_word(topic)),
        );
    }
    let ids =
        Vec::from_iter(rows.iter().filter(|row| row.topic == *topic).map(|row| row.outbox_id.to_string()));
    let redrive = format!(r#"redrive {} --to-topic "${{TOPIC:?}}""#, ids.join(" "));
    offer(
        &format!("send the rows for {topic} to the topic in the variable TOPIC"),
        &selector.command(&redrive),
    );
}

fn as_json(row: &Parked) -> serde_json::Value {
    json!({
        "outbox_id": row.outbox_id, "aggregate_id": row.aggregate_id, "topic": row.topic,
        "event_type": row.event_type, "parked": row.parked, "reason": row.reason, "attempts": row.attempts,
        "age_ms": row.age_ms, "behind": row.behind,
    })
}

pub(super) async fn decide(
    action: Action,
    decision: Decision,
    force: Option<Force>,
) -> anyhow::Result<ExitCode> {
    if action != Action::Redrive {
        decision.attribution.require_reason(decision.dry_run)?;
    }
    let mut client = decision.selector.open_to_change().await?;
    let rows = selected_rows(&client, action, &decision).await?;
    if let Some(force) = force {
        let selection =
            Selection { ids: Some(rows.iter().map(|row| row.id).collect()), ..Selection::default() };
        force.check(decision.selector.objection(&client, &selection)).await?;
    }

    let mut has_warned = false;
    for selected in rows {
        match decide_one(&mut client, action, selected, &decision).await {
            // The row was published after `--all` or `--key` selected it, so skip it.
            Err(outbox::Error::NotParked(_)) if decision.outbox_id.is_empty() => {}
            decided => {
                let row =
                    decided.with_context(|| format!("failed to {} row {}", action.as_str(), selected.id))?;
                if action == Action::Redrive && row.parked && row.behind == 0 && !has_warned {
                    note(
                        "  a redriven row arrives out of order if later events of its aggregate were published",
                    );
                    has_warned = true;
                }
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn reroute(decision: Decision, topic: &str, force: Force) -> anyhow::Result<ExitCode> {
    let mut client = decision.selector.open_to_change().await?;
    let rows = selected_rows(&client, Action::Redrive, &decision).await?;
    let ids = Vec::from_iter(rows.iter().map(|row| row.id));
    let Decision { selector, attribution, dry_run, .. } = decision;

    force
        .check(async { Ok(reroute_objection(&client, &selector.kafka().await?, &ids, topic).await?) })
        .await?;
    for selected in rows {
        let row =
            outbox::admin::reroute(&mut client, topic, selected, attribution.decider(), dry_run).await?;
        let would = if dry_run { "would " } else { "" };
        line(printable(&format!("{would}redrive row {} of {} to {topic}", row.outbox_id, row.aggregate_id)));
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the selected rows to which `action` applies. They are collected before any row is changed, so
/// that `--all` affects only failures that the operator could have seen. For example, discarding a row unblocks the
/// next row of its aggregate. If that row fails too, the same command must not discard it.
async fn selected_rows(
    client: &Client,
    action: Action,
    decision: &Decision,
) -> Result<Vec<RowSelector>, outbox::Error> {
    if !decision.outbox_id.is_empty() {
        return Ok(decision.outbox_id.iter().copied().map(RowSelector::from).collect());
    }

    let is_selected = |row: &&Parked| decision.all || decision.key.contains(&row.aggregate_id);
    let applies = |row: &&Parked| row.parked || action != Action::SkipHead;
    let mut rows = Vec::new();
    let mut after = i64::MIN;
    loop {
        let found = outbox::admin::parked(client, after, LIMIT).await?;
        let Some(last) = found.last() else { break };
        after = last.outbox_id;
        rows.extend(found.iter().filter(is_selected).filter(applies).map(RowSelector::from));
    }

    if rows.is_empty() {
        note("no failed events match");
    }
    Ok(rows)
}

async fn decide_one(
    client: &mut Client,
    action: Action,
    selected: RowSelector,
    decision: &Decision,
) -> Result<Parked, outbox::Error> {
    let decider = decision.attribution.decider();
    let row = outbox::admin::decide(client, action, selected, decider, decision.dry_run).await?;
    line(format_args!(
        "{}{} row {} of {}, {} row(s) behind it",
        if decision.dry_run { "would " } else { "" },
        action.as_str(),
        row.outbox_id,
        printable(&row.aggregate_id),
        row.behind
    ));
    Ok(row)
}
