//! `brewctl dlq list` and `brewctl dlq show`.

use std::process::ExitCode;

use anyhow::Context;
use cli_common::output::{field, line, note, printable, table};
use comfy_table::ContentArrangement;
use events::header;
use messaging::{DeadLetter, read_all};
use operations::dead_letters::{Queue, TIMEOUT, position};
use serde_json::json;

use crate::target::Target;

use super::QueueSelector;

pub(super) async fn list(selector: &QueueSelector, json: bool) -> anyhow::Result<ExitCode> {
    let queues = selector.open().await?;
    if json {
        let all = queues.iter().flat_map(|queue| queue.letters.iter().map(|letter| as_json(queue, letter)));
        line(serde_json::to_string_pretty(&all.collect::<Vec<_>>())?);
        return Ok(ExitCode::SUCCESS);
    }
    if queues.iter().all(|queue| queue.letters.is_empty()) {
        note("no unresolved dead letters");
    } else {
        show_all(&queues);
    }
    for queue in &queues {
        for (aggregate, count) in &queue.waiting {
            note(printable(&format!(
                "{aggregate} is blocked in {} by {count} dead letter(s)",
                queue.consumer
            )));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn show_all(queues: &[Queue]) {
    let mut table = table();
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header([
        "dead letter topic",
        "position",
        "consumer",
        "key",
        "outbox-id",
        "type",
        "reason",
        "failed at",
        "origin",
    ]);
    for queue in queues {
        for letter in &queue.letters {
            let cells = [
                queue.topic.clone(),
                position(&letter.received.place()),
                letter.consumer.clone(),
                text(&letter.received.key),
                header_or_dash(letter, header::OUTBOX_ID),
                header_or_dash(letter, header::EVENT_TYPE),
                letter.reason.clone(),
                letter.at.clone(),
                position(&letter.origin),
            ];
            table.add_row(cells.map(|cell| printable(&cell)));
        }
    }
    line(table);
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn header_or_dash(letter: &DeadLetter, name: &str) -> String {
    letter.received.header(name).unwrap_or("-").to_owned()
}

fn as_json(queue: &Queue, letter: &DeadLetter) -> serde_json::Value {
    let key = text(&letter.received.key);
    json!({
        "topic": queue.topic, "at": position(&letter.received.place()), "consumer": letter.consumer,
        "outbox_id": letter.received.outbox_id(), "event_type": letter.received.header(header::EVENT_TYPE),
        "why": letter.reason, "when": letter.at, "from": letter.origin.to_string(),
        "first_place": letter.first_place.to_string(), "waiting": queue.waiting.get(&key).unwrap_or(&0),
        "key": key,
    })
}

pub(super) async fn show(target: &Target, topic: &str, at: &str, json: bool) -> anyhow::Result<ExitCode> {
    let is_shop = events::topic::ALL.iter().any(|shop| topic.starts_with(shop));
    let records = read_all(&target.kafka(is_shop)?, topic, TIMEOUT).await?;
    let found = records.into_iter().find(|record| position(&record.place()) == at);
    let found = found.with_context(|| format!("no record at position {at} (partition:offset) in {topic}"))?;
    let letter =
        DeadLetter::read(found).with_context(|| format!("{topic} {at} is not a Brew dead letter"))?;
    let headers: Vec<(&str, String)> =
        letter.original_headers().iter().map(|(name, value)| (name.as_str(), text(value))).collect();
    if json {
        let shown = json!({
            "topic": topic, "at": at, "consumer": letter.consumer, "why": letter.reason, "when": letter.at,
            "from": letter.origin.to_string(), "first_place": letter.first_place.to_string(),
            "key": text(&letter.received.key), "headers": headers, "payload": text(&letter.received.payload),
        });
        line(serde_json::to_string_pretty(&shown)?);
        return Ok(ExitCode::SUCCESS);
    }
    field("dead letter", &format!("{topic} {at}, consumer {}", letter.consumer));
    field("reason", &letter.reason);
    field("failed at", &letter.at);
    field("origin", &letter.origin.to_string());
    if letter.first_place != letter.origin {
        field("first origin", &letter.first_place.to_string());
    }
    field("key", &text(&letter.received.key));
    for (name, value) in headers {
        field("header", &format!("{name}: {value}"));
    }
    field("payload", &text(&letter.received.payload));
    Ok(ExitCode::SUCCESS)
}
