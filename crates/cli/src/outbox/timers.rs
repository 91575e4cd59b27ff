//! `brewctl outbox timers` and `brewctl outbox cancel-timer`.

use std::process::ExitCode;

use operations::timestamp;
use outbox::timers::{self, Timer};
use serde_json::{Value, json};
use telemetry::output::{line, note, printable, table};

use super::selector::OutboxSelector;
use crate::attribution::Attribution;

#[derive(clap::Args)]
pub(crate) struct List {
    #[command(flatten)]
    selector: OutboxSelector,
    /// Only the timers with this key or aggregate.
    only: Option<String>,
    /// The maximum number of timers to list.
    #[arg(long, default_value_t = 100)]
    limit: u16,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args)]
pub(crate) struct Cancel {
    #[command(flatten)]
    selector: OutboxSelector,
    /// The timer's key.
    key: String,
    #[command(flatten)]
    attribution: Attribution,
}

pub(super) async fn list(List { selector, only, limit, json }: List) -> anyhow::Result<ExitCode> {
    let found = timers::list(&selector.open().await?, &only.unwrap_or_default(), limit).await?;
    if found.len() == usize::from(limit) {
        note(format_args!("showing the first {limit} timers; there may be more"));
    }
    if json {
        line(format_args!("{:#}", found.iter().map(as_json).collect::<Value>()));
    } else if found.is_empty() {
        note("no timers are waiting");
    } else {
        let is_late = found.iter().any(|timer| timer.is_overdue && timer.last_error.is_none());
        let mut table = table();
        table.set_header(["due at", "key", "aggregate", "topic", "type", "problem"]);
        for Timer { key, due_at, aggregate_id, topic, event_type, last_error, is_overdue } in found {
            let problem = last_error.or(is_overdue.then(|| "overdue".to_owned())).unwrap_or_default();
            table.add_row(
                [timestamp::format(due_at), key, aggregate_id, topic, event_type, problem]
                    .map(|cell| printable(&cell)),
            );
        }
        line(table);
        if is_late {
            note(
                "a timer is overdue if no publisher runs, or if an open transaction has appended to its aggregate",
            );
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn as_json(timer: &Timer) -> Value {
    json!({
        "key": timer.key, "due_at": timestamp::format(timer.due_at), "aggregate_id": timer.aggregate_id,
        "topic": timer.topic, "event_type": timer.event_type, "overdue": timer.is_overdue, "error": timer.last_error,
    })
}

pub(super) async fn cancel(Cancel { selector, key, attribution }: Cancel) -> anyhow::Result<ExitCode> {
    attribution.require_reason(false)?;
    let is_cancelled =
        timers::cancel(&mut selector.open_to_change().await?, &key, attribution.decider()).await?;
    anyhow::ensure!(is_cancelled, "no timer {key:?} is waiting; it may have fired");
    line(format_args!("cancelled {key:?}"));
    Ok(ExitCode::SUCCESS)
}
