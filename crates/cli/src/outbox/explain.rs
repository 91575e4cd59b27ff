//! `brewctl outbox explain`, which shows a row's state and why it is not published.

use std::process::ExitCode;

use anyhow::bail;
use serde_json::json;
use telemetry::output::{field, line};

use super::selector::OutboxSelector;

pub(super) async fn run(selector: &OutboxSelector, outbox_id: i64, json: bool) -> anyhow::Result<ExitCode> {
    let Some(found) = outbox::admin::explain(&mut selector.open().await?, outbox_id).await? else {
        bail!("outbox row {outbox_id} not found; published rows are pruned after the retention period");
    };
    let advice = found.advice(&selector.option());
    if json {
        let text = json!({
            "outbox_id": found.outbox_id, "aggregate_id": found.aggregate_id, "topic": found.topic,
            "shard": found.shard, "state": found.state, "age_ms": found.age_ms, "held_by": found.held_by,
            "paused": found.paused, "waits_for": found.waits_for, "before": found.before,
            "last_error": found.last_error, "next_try_in_ms": found.next_try_in_ms, "advice": advice,
        });
        line(serde_json::to_string_pretty(&text)?);
        return Ok(ExitCode::SUCCESS);
    }
    field("row", &format!("{}, aggregate {}, topic {}", found.outbox_id, found.aggregate_id, found.topic));
    field("state", &format!("{}, age {:.1} s", found.state, found.age_ms as f64 / 1000.0));
    field("shard", &format!("{}; {} row(s) ahead of this one", found.shard, found.before));
    field("locked by", found.held_by.as_deref().unwrap_or("no replica"));
    if let Some(by) = &found.paused {
        field("paused", by);
    }
    if let Some(head) = found.waits_for {
        field("waits for", &format!("row {head} of its aggregate"));
    }
    if let Some(error) = &found.last_error {
        field("last error", error);
    }
    if let Some(ms) = found.next_try_in_ms {
        field("next attempt", &format!("in {:.1} s", ms.max(0) as f64 / 1000.0));
    }
    field("advice", &advice);
    Ok(ExitCode::SUCCESS)
}
