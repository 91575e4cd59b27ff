//! `brewctl outbox status`, which prints each outbox's backlog, publisher replicas and bridges. A bridge is a trigger
//! that copies new rows from an application's existing outbox table to Brew's outbox.

use std::{process::ExitCode, time::Duration};

use anyhow::ensure;
use futures::{StreamExt, stream};
use operations::{
    Database,
    outbox_status::{OutboxStatus, status},
    stored_kafka::StoredKafka,
};
use outbox::{
    admin::{lingering_writer, retained},
    bridge, connector,
    maintenance::recent_overdue,
};
use serde_json::json;
use telemetry::output::{align_numbers, line, note, printable, table};

use super::{hindrance::Hindrance, selector::OutboxSelector};

/// Above this many pending rows, the reported number is an estimate unless `--count` is given.
const MAX_EXACT_PENDING: i64 = 10_000;

/// If there are more outboxes than this, the output omits the idle ones. An outbox is still listed if it is paused or
/// if it has pending rows, parked rows, a broken bridge or a warning. `--json` and `--count` list all outboxes.
const MAX_LISTED: usize = 20;
const CONCURRENT_READS: usize = 4;

/// What the command shows besides an outbox's backlog and replicas.
struct Details {
    bridges: Vec<bridge::Status>,
    stream: Option<connector::Status>,
    kafka: StoredKafka,
    warnings: Vec<String>,
    hindrance: Option<Hindrance>,
}

/// Prints the status of every outbox that can be read. If any outbox cannot be read, returns an error after printing
/// the others.
pub(super) async fn run(selector: &OutboxSelector, count: bool, json: bool) -> anyhow::Result<ExitCode> {
    let databases = selector.all().await?;
    let reads = stream::iter(databases.all()).map(|database| read(database, count));
    let (mut found, mut failures) = (Vec::new(), Vec::new());
    for result in reads.buffered(CONCURRENT_READS).collect::<Vec<_>>().await {
        match result {
            Ok(outbox) => found.extend(outbox),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    ensure!(failures.is_empty() || !found.is_empty(), failures.join("\n"));
    let outboxes = found.len();
    if !json && !count && outboxes > MAX_LISTED {
        found.retain(|(OutboxStatus { gauges, .. }, Details { bridges, stream, warnings, .. })| {
            gauges.pending + gauges.parked > 0
                || !warnings.is_empty()
                || gauges.paused
                || stream.is_some()
                || bridges.iter().any(|one| one.problem.is_some())
        });
    }
    let (all, details): (Vec<_>, Vec<_>) = found.into_iter().unzip();
    if json {
        line(serde_json::to_string_pretty(&all.iter().zip(&details).map(as_json).collect::<Vec<_>>())?);
    } else {
        show(&all, count);
        show_replicas(&all);
        show_bridges(&all, &details);
        show_streams(&all, &details);
        show_layouts(&all, &details);
        show_warnings(&all, &details);

        let hindrances = Vec::from_iter(details.iter().flat_map(|details| &details.hindrance));
        if !hindrances.is_empty() {
            let advisor = selector.databases.advisor().await;
            hindrances.iter().for_each(|hindrance| hindrance.show(&advisor));
        }
    }
    if all.len() < outboxes {
        let idle = outboxes - all.len();
        line(format_args!("{idle} of {outboxes} outboxes are up to date and not shown; --json lists all"));
    }
    ensure!(failures.is_empty(), failures.join("\n"));
    Ok(ExitCode::SUCCESS)
}

/// Returns `None` for a database that has only an inbox.
async fn read(database: &Database, count: bool) -> anyhow::Result<Option<(OutboxStatus, Details)>> {
    let mut client = database.open().await?;
    if outbox::install::is_inbox_only(&client).await? {
        note(format_args!("{} has an inbox, but no outbox", database.name));
        return Ok(None);
    }
    let is_installed: bool =
        client.query_typed_one("select to_regclass('outbox') is not null", &[]).await?.try_get(0)?;
    ensure!(
        is_installed,
        "{} has no outbox; check the URL's ?schema=, or run `brewctl migrate`",
        database.name
    );

    let outbox = status(&mut client, &database.name, count).await?;
    let bridges = bridge::bridges(&client).await?;
    let stream = connector::status(&client).await?;
    let kafka = StoredKafka::read(&client).await?.unwrap_or_default();

    let mut warnings = Vec::from_iter(lingering_writer(&client).await?);
    warnings.extend(recent_overdue(&client).await?.into_iter().map(|finding| finding.found));
    let retained = retained(&client).await?;
    warnings.extend(retained.wal.into_iter().chain(retained.notifications));

    // A monitoring role may lack the columns that explain a backlog.
    let hindrance = Hindrance::find(&client, database, &outbox.gauges).await.unwrap_or_else(|error| {
        note(format_args!("warning: cannot tell whether {} is being published: {error:#}", database.name));
        None
    });
    Ok(Some((outbox, Details { bridges, stream, kafka, warnings, hindrance })))
}

fn as_json((outbox, details): (&OutboxStatus, &Details)) -> serde_json::Value {
    let OutboxStatus { service, gauges, counted, replicas } = outbox;
    let oldest_ms =
        u64::try_from(Duration::from_secs_f64(gauges.oldest_pending_age_s.max(0.0)).as_millis()).ok();
    let topics = details.kafka.topics.iter().map(|(name, layout)| {
        json!({"topic": name, "partitions": layout.partitions, "partitioner": layout.partitioner, "cuts": layout.cuts})
    });
    json!({
        "service": service, "pending": counted.map_or(gauges.pending, |all| all.pending),
        "oldest_pending_age_ms": oldest_ms.filter(|ms| *ms > 0),
        "first_pending": gauges.first_pending, "parked": gauges.parked, "paused": gauges.paused,
        "replicas": replicas.iter().map(|one| json!({"name": one.name, "share": one.share})).collect::<Vec<_>>(),
        "published": counted.map(|all| all.published), "discarded": counted.map(|all| all.discarded),
        "rows": counted.map(|all| all.total), "bridges": details.bridges, "stream": details.stream,
        "warnings": details.warnings, "cluster": details.kafka.cluster, "topics": topics.collect::<Vec<_>>(),
    })
}

fn show(all: &[OutboxStatus], count: bool) {
    let mut table = table();
    let mut header = vec!["outbox", "pending", "first pending id", "oldest age", "parked"];
    if count {
        header.extend(["published", "discarded", "rows"]);
    }
    table.set_header(header);
    for OutboxStatus { service, gauges, counted, .. } in all {
        let pending = match counted {
            Some(all) => all.pending.to_string(),
            None if gauges.pending > MAX_EXACT_PENDING => format!("about {}", gauges.pending),
            None => gauges.pending.to_string(),
        };
        let oldest = if gauges.oldest_pending_age_s > 0.0 {
            format!("{:.1} s", gauges.oldest_pending_age_s)
        } else {
            "-".to_owned()
        };
        let mut row = vec![
            format!("{}{}", printable(service), if gauges.paused { ", paused" } else { "" }),
            pending,
            gauges.first_pending.map_or("-".to_owned(), |id| id.to_string()),
            oldest,
            gauges.parked.to_string(),
        ];
        row.extend(
            counted.iter().flat_map(|all| [all.published, all.discarded, all.total]).map(|n| n.to_string()),
        );
        table.add_row(row);
    }
    align_numbers(&mut table);
    line(table);
}

fn show_replicas(all: &[OutboxStatus]) {
    let mut table = table();
    table.set_header(["outbox", "replica", "share of recent rows"]);
    for OutboxStatus { service, replicas, .. } in all {
        for replica in replicas {
            table.add_row(
                [service, &replica.name, &format!("{:.0} %", replica.share * 100.0)]
                    .map(|cell| printable(cell)),
            );
        }
    }
    if !table.is_empty() {
        align_numbers(&mut table);
        line(table);
    }
}

fn show_bridges(all: &[OutboxStatus], details: &[Details]) {
    let mut table = table();
    table.set_header(["outbox", "bridged table", "state"]);
    for (OutboxStatus { service, .. }, Details { bridges, .. }) in all.iter().zip(details) {
        for bridge in bridges {
            let state =
                bridge.problem.as_ref().map_or("active".to_owned(), |problem| format!("BROKEN: {problem}"));
            table.add_row([service, &bridge.table, &state].map(|cell| printable(cell)));
        }
    }
    if !table.is_empty() {
        line(table);
    }
}

fn show_streams(all: &[OutboxStatus], details: &[Details]) {
    let mut table = table();
    table.set_header(["outbox", "slot", "lag", "retained WAL", "state"]);
    for (OutboxStatus { service, .. }, Details { stream, .. }) in all.iter().zip(details) {
        let Some(stream) = stream else { continue };
        let lag = format!("{:.0} s", stream.lag_seconds);
        let retained = format!("{} MB", stream.retained_wal_bytes / 1_000_000);
        let state = match &stream.problem {
            Some(problem) if stream.is_stopped => format!("STOPPED: {problem}"),
            Some(problem) => format!("GAP: {problem}"),
            None => stream.label().to_owned(),
        };
        table.add_row([service, &stream.slot, &lag, &retained, &state].map(|cell| printable(cell)));
    }
    if !table.is_empty() {
        line(table);
    }
}

fn show_layouts(all: &[OutboxStatus], details: &[Details]) {
    let mut table = table();
    table.set_header(["outbox", "cluster", "topic", "partitions", "partitioner"]);
    for (OutboxStatus { service, .. }, Details { kafka, .. }) in all.iter().zip(details) {
        let cluster = kafka.cluster.as_deref().unwrap_or("-");
        for (name, layout) in &kafka.topics {
            let counts = layout.cuts.iter().map(Vec::len).chain([layout.partitions]);
            let counts = Vec::from_iter(counts.map(|count| count.to_string())).join(", then ");
            table.add_row([service, cluster, name, &counts, &layout.partitioner].map(printable));
        }
        if kafka.topics.is_empty() && kafka.cluster.is_some() {
            table.add_row([service, cluster, "-", "-", "-"].map(printable));
        }
    }
    if !table.is_empty() {
        line(table);
    }
}

fn show_warnings(all: &[OutboxStatus], details: &[Details]) {
    for (OutboxStatus { service, .. }, Details { warnings, .. }) in all.iter().zip(details) {
        for warning in warnings {
            line(printable(&format!("{service}: {warning}")));
        }
    }
}
