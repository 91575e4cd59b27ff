//! `brewctl dlq list` and `brewctl dlq show`.

use std::{collections::BTreeMap, process::ExitCode, time::Duration};

use anyhow::{Context, ensure};
use comfy_table::{ColumnConstraint, ContentArrangement};
use events::{Place, header};
use messaging::{Header, dead_letter::DeadLetter, reader::read_from};
use operations::{
    Database,
    dead_letters::{Entry, Queue, batches, order_objection, position, pruning_objection},
    ranges::TIMEOUT,
};
use outbox::shell_word;
use serde_json::json;
use telemetry::output::{field, line, note, printable, table};
use tokio::time::timeout;

use super::selector::QueueSelector;
use crate::{offer::offer, selection::Target};

const COLUMNS: [&str; 9] = [
    "dead letter topic",
    "position",
    "consumer",
    "key",
    "outbox-id",
    "type",
    "reason",
    "failed at",
    "origin",
];
const SHARED: [&str; 2] = ["dead letter topic", "consumer"];
/// The search for newer records can read a whole event topic, which the list must not wait for.
const OBJECTIONS_TIMEOUT: Duration = Duration::from_secs(20);

/// One consumer's listed dead letters.
struct Listed {
    inbox: Database,
    /// The reason for each flag without which a redrive of all of them is refused.
    objections: BTreeMap<&'static str, String>,
}

#[derive(clap::Args)]
pub(crate) struct Show {
    #[command(flatten)]
    target: Target,
    /// The dead letter topic.
    topic: String,
    /// The position in that topic (partition:offset), as shown by `list`.
    at: String,
    /// Select only this consumer, for example inventory-service.
    #[arg(long)]
    of: Option<String>,
    /// Accepted as by `list`. This command reads only Kafka.
    #[arg(long)]
    url: Option<String>,
    /// Accepted as by `list`.
    #[arg(long, requires = "config", conflicts_with = "url")]
    source: Option<String>,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

pub(super) async fn list(selector: &QueueSelector, json: bool) -> anyhow::Result<ExitCode> {
    let mut queues = selector.open().await?;
    let mut listed = 0;
    // The JSON array is printed as it is read. An element waits here until it is known whether a comma follows.
    let mut unprinted = "[".to_owned();
    let mut consumers = BTreeMap::<String, Listed>::new();
    for queue in &mut queues {
        let entries = queue.select(|_| true);
        for batch in batches(&entries) {
            let letters = queue.load(batch).await?;
            if !json {
                listed += letters.len();
                show_table(queue, &letters);
                continue;
            }
            for letter in &letters {
                line(format_args!("{unprinted}{}", if listed > 0 { "," } else { "" }));
                unprinted = format!("  {:#}", as_json(queue, letter)).replace('\n', "\n  ");
                listed += 1;
            }
        }

        if !json && !entries.is_empty() {
            let new = || Listed { inbox: queue.database.clone(), objections: BTreeMap::new() };
            let consumer = consumers.entry(queue.consumer.clone()).or_insert_with(new);
            consumer.objections.extend(objections(queue, &entries).await);
        }
    }
    if json {
        line(format_args!("{unprinted}{}]", if listed > 0 { "\n" } else { "" }));
        return Ok(ExitCode::SUCCESS);
    }
    if listed == 0 {
        note("no unresolved dead letters");
    }
    for queue in &queues {
        let holders = if queue.is_receiver { "waiting event(s) or dead letter(s)" } else { "dead letter(s)" };
        for (aggregate, count) in &queue.waiting {
            note(printable(&format!("{aggregate} is blocked in {} by {count} {holders}", queue.consumer)));
        }
    }

    if !consumers.is_empty() {
        offer_decisions(selector, &consumers).await;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the flags that a redrive of `entries` needs, with their reasons. A check that fails adds no flag, because
/// the redrive repeats it.
async fn objections(queue: &Queue, entries: &[Entry]) -> Vec<(&'static str, String)> {
    let (order, pruning) = tokio::join!(
        timeout(OBJECTIONS_TIMEOUT, order_objection(queue, entries)),
        timeout(OBJECTIONS_TIMEOUT, pruning_objection(queue, entries))
    );

    let mut found = Vec::new();
    for (flag, objection) in [("--out-of-order", order), ("--even-if-pruned", pruning)] {
        if let Ok(Ok(Some(why))) = objection {
            found.push((flag, why));
        }
    }
    found
}

async fn offer_decisions(selector: &QueueSelector, consumers: &BTreeMap<String, Listed>) {
    let advisor = selector.databases.advisor().await;
    for (consumer, Listed { inbox, objections }) in consumers {
        let mut options = advisor.for_consumer(consumer, inbox);
        options.extend(selector.topic.iter().map(|topic| format!(" --topic {}", shell_word(topic))));

        note("The topic's other readers see a redriven record as a duplicate.");
        let mut purpose = "send them again once the cause is fixed";
        let mut command = format!("brewctl dlq redrive{options} --all");
        for (flag, why) in objections {
            note(printable(&format!("A redrive needs {flag}, because {why}.")));
            purpose = "send them again once the cause is fixed, if that is harmless";
            command = format!("{command} {flag}");
        }
        offer(purpose, &command);
        offer("give them up for good", &format!("brewctl dlq discard{options} --all --why REASON"));
    }
}

fn show_table(queue: &Queue, letters: &[DeadLetter]) {
    let mut table = table();
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(COLUMNS);
    for letter in letters {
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

    // In a terminal, the columns that every row repeats would leave no room for the reason.
    if table.is_tty() {
        line(printable(&format!("{}, of the consumer {}:", queue.topic, queue.consumer)));
        for (_, column) in
            COLUMNS.iter().zip(table.column_iter_mut()).filter(|(name, _)| SHARED.contains(name))
        {
            column.set_constraint(ColumnConstraint::Hidden);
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
        "first_place": letter.first_place.to_string(), "waiting": queue.waiting_count(&key),
        "key": key,
    })
}

pub(super) async fn show(args: Show) -> anyhow::Result<ExitCode> {
    let Show { target, topic, at, of, url, source, json } = &args;
    let is_shop =
        url.is_none() && source.is_none() && events::topic::ALL.iter().any(|shop| topic.starts_with(shop));
    let Place { partition, offset, .. } = format!("{topic}/{}", at.replace(':', "/"))
        .parse()
        .ok()
        .context("the position must be partition:offset")?;
    let chunk = read_from(&target.kafka(is_shop)?, topic, (partition as usize, offset), 0, TIMEOUT).await?;
    let found = chunk.records.into_iter().find(|record| record.offset == offset);
    let found = found.with_context(|| format!("no record at position {at} (partition:offset) in {topic}"))?;
    let letter =
        DeadLetter::read(found).with_context(|| format!("{topic} {at} is not a Brew dead letter"))?;
    ensure!(
        of.as_ref().is_none_or(|name| *name == letter.consumer),
        "this dead letter belongs to {}; check --of",
        printable(&letter.consumer)
    );

    let headers: Vec<(&str, String)> =
        letter.original_headers().iter().map(Header::pair).map(|(name, value)| (name, text(value))).collect();
    if *json {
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
