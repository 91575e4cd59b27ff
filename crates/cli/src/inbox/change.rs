//! The commands of `brewctl inbox` that change a consumer or its waiting events.

use std::{process::ExitCode, time::Duration};

use anyhow::{Context, ensure};
use inbox::{Session, watches};
use operations::{
    Database,
    actions::{Action, Outcome},
    consumers::{
        Control, WaitingSelection, control_consumer, control_in_database, decide_waiting, retire_topic,
        unserved_topics,
    },
    dead_letters::decide_held_keys,
    watch::discard_missing,
};
use serde_json::json;
use telemetry::output::{line, note, printable};

use super::selector::{Consumer, ConsumerSelector};
use crate::attribution::Attribution;

/// A retry does not need Kafka, so it waits only briefly for the list of receivers.
const GROUP_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub(crate) struct Change {
    #[command(flatten)]
    selector: ConsumerSelector,
    /// Show what would be done without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    attribution: Attribution,
}

#[derive(clap::Args)]
pub(crate) struct Decision {
    /// The ids of waiting events, as shown by `status`.
    #[arg(required_unless_present_any = ["all", "key"], conflicts_with_all = ["all", "key"])]
    ids: Vec<i64>,
    /// Select the failed events of this key, but not the events behind them. Can be repeated.
    #[arg(long, conflicts_with = "all")]
    key: Vec<String>,
    /// Select every failed event, but not the events behind them.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    change: Change,
}

impl Change {
    fn print(&self, effect: &str) {
        let prefix = if self.dry_run { "dry run: " } else { "" };
        line(format_args!("{prefix}{}", printable(effect)));
    }

    fn print_for_consumer(&self, name: &str, effect: &str) {
        if self.json {
            line(format_args!("{:#}", json!({ "consumer": name, "effect": effect })));
        } else {
            self.print(effect);
        }
    }

    async fn warn_of_unserved_topics(&self, database: &Database, name: &str) {
        let find =
            async { anyhow::Ok(unserved_topics(database, &self.selector.kafka(database)?, name).await?) };
        let Ok(Ok(topics)) = tokio::time::timeout(GROUP_TIMEOUT, find).await else {
            note("Kafka cannot be queried, so it is unknown whether a receiver serves these events");
            return;
        };

        for topic in topics {
            note(printable(&format!(
                "warning: no running receiver serves {topic}; its events wait until one starts with --topic {topic}"
            )));
        }
    }
}

pub(super) async fn decide(decision: Decision, action: Action) -> anyhow::Result<ExitCode> {
    let Decision { ids, key, all, change } = decision;
    if action == Action::Discard {
        change.attribution.require_reason(change.dry_run)?;
    }
    let database = change.selector.database_to_change().await?;
    let Consumer { name, status } = change.selector.one(&database).await?;
    let is_watched = watches::find(Session::new(&database.open().await?, &name)).await?.is_some();
    let discards_missing =
        is_watched && action == Action::Discard && !status.is_registered && status.waiting() == 0;
    ensure!(
        status.is_registered || status.waiting() > 0 || discards_missing,
        "{name} is not registered by inbox-receiver; resolve its dead letters with `brewctl dlq`"
    );

    let keys = (!key.is_empty()).then_some(key.as_slice());
    let ids = (!all && keys.is_none()).then_some(ids.as_slice());
    let selection = WaitingSelection { consumer: Some(&name), ids, keys };
    let decider = change.attribution.decider();
    let mut outcomes = if discards_missing {
        ensure!(ids.is_none(), "select missing events with --key or --all");
        discard_missing(&database, &name, keys, decider, change.dry_run).await?
    } else {
        decide_waiting(&database, selection, action, decider, change.dry_run).await?
    };

    // Only this step needs Kafka. If it fails, the changes above are still printed.
    let decide_dead_letters = async {
        if ids.is_none() && status.keys_behind_dead_letters > 0 {
            let kafka = change.selector.kafka(&database)?;
            outcomes.extend(
                decide_held_keys(&database, &kafka, &name, keys, action, decider, change.dry_run).await?,
            );
        }
        anyhow::Ok(())
    };
    let decided = decide_dead_letters.await;

    if change.json {
        line(serde_json::to_string_pretty(&outcomes)?);
    } else if outcomes.is_empty() {
        note("no failed events match");
    } else {
        for Outcome { target, effect, .. } in &outcomes {
            change.print(&format!("{}: {effect}", target.id));
        }
    }
    if action == Action::Redrive && !change.dry_run && !outcomes.is_empty() {
        change.warn_of_unserved_topics(&database, &name).await;
    }

    decided.context("cannot resolve the dead letters of version 1.2.0")?;
    Ok(if outcomes.iter().all(|outcome| outcome.changed) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

pub(super) async fn control(change: Change, control: Control) -> anyhow::Result<ExitCode> {
    if matches!(control, Control::AcceptGap | Control::Unwatch) {
        change.attribution.require_reason(change.dry_run)?;
    }
    let database = change.selector.database_to_change().await?;
    // A consumer with its own Kafka client has no status, but can be retired.
    let name = match &change.selector.of {
        Some(name) => name.clone(),
        None => change.selector.one(&database).await?.name,
    };

    let decider = change.attribution.decider();
    let kafka = change.selector.kafka(&database);
    let effect = if control == Control::Retire || control == Control::AcceptGap && kafka.is_ok() {
        control_consumer(&database, &kafka?, &name, control, decider, change.dry_run).await?
    } else {
        control_in_database(&database, &name, control, &[], decider, change.dry_run).await?
    };

    change.print_for_consumer(&name, &effect);
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn retire_one_topic(change: Change, topic: &str) -> anyhow::Result<ExitCode> {
    let database = change.selector.database_to_change().await?;
    let name = change.selector.one(&database).await?.name;
    let kafka = change.selector.kafka(&database)?;

    let effect =
        retire_topic(&database, &kafka, &name, topic, change.attribution.decider(), change.dry_run).await?;

    change.print_for_consumer(&name, &effect);
    Ok(ExitCode::SUCCESS)
}
