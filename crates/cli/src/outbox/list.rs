//! `brewctl outbox list` and `brewctl outbox tail`, which print recent events.

use std::{collections::BTreeSet, process::ExitCode, time::Duration};

use operations::{
    Pool,
    list::{MAX_LIMIT, Query, Row, STATES, list},
};
use telemetry::output::{line, note, printable};
use tokio::time::{Instant, sleep};

use super::selector::OutboxSelector;

/// How many of the existing events `tail` prints first.
const TAIL_START: usize = 10;
const TAIL_INTERVAL: Duration = Duration::from_secs(1);
/// `tail` waits at least this many times as long as its last query took, which limits its load on Postgres.
const TAIL_PAUSE_FACTOR: u32 = 10;

#[derive(clap::Args)]
pub(crate) struct Filter {
    #[command(flatten)]
    selector: OutboxSelector,
    /// Only rows in this state.
    #[arg(long, value_parser = STATES)]
    state: Option<String>,
    /// Only rows for this topic.
    #[arg(long)]
    topic: Option<String>,
    /// Only events of this type, for example order.created.
    #[arg(long = "type", value_name = "TYPE")]
    event_type: Option<String>,
    /// Only rows of this aggregate, for example order-42.
    #[arg(long = "key", alias = "aggregate", value_name = "KEY")]
    aggregate: Option<String>,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    filter: Filter,
    /// Only rows created at or after this time: 2026-03-01T12:00:00Z, or an age such as 2h.
    #[arg(long)]
    since: Option<String>,
    /// Only rows created before this time.
    #[arg(long)]
    until: Option<String>,
    /// The maximum number of events, up to 500. The default is 50.
    #[arg(long)]
    limit: Option<usize>,
    /// Continue where an earlier run with the same filters stopped.
    #[arg(long)]
    cursor: Option<String>,
}

impl Filter {
    fn query(&self, limit: Option<usize>) -> Query {
        Query {
            state: self.state.clone().unwrap_or_default(),
            topic: self.topic.clone().unwrap_or_default(),
            event_type: self.event_type.clone().unwrap_or_default(),
            aggregate: self.aggregate.clone().unwrap_or_default(),
            limit,
            ..Query::default()
        }
    }
}

pub(super) async fn run(Args { filter, since, until, limit, cursor }: Args) -> anyhow::Result<ExitCode> {
    let query = Query {
        since: since.unwrap_or_default(),
        until: until.unwrap_or_default(),
        cursor: cursor.unwrap_or_default(),
        ..filter.query(limit)
    };
    let page = list(&mut Pool::default(), &filter.selector.all().await?, &query).await?;
    if filter.json {
        line(serde_json::to_string_pretty(&page)?);
    } else {
        page.events.iter().for_each(show);
        page.searched.iter().for_each(|range| note(format_args!("searched {range}")));
        page.next_cursor
            .iter()
            .for_each(|cursor| note(format_args!("for older events, add --cursor {cursor}")));
        page.problems.iter().for_each(|problem| note(format_args!("error: {problem}")));
    }
    Ok(if page.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Polls the newest page, and prints the rows that the previous page lacked. A cursor would miss a row that commits
/// after one with a higher id.
pub(super) async fn tail(filter: Filter) -> anyhow::Result<ExitCode> {
    let (databases, query, mut pool) =
        (filter.selector.all().await?, filter.query(Some(MAX_LIMIT)), Pool::default());
    let key = |row: &Row| (row.outbox.clone(), row.outbox_id);
    let mut previous: Option<BTreeSet<_>> = None;
    loop {
        let began = Instant::now();
        let page = list(&mut pool, &databases, &query).await?;
        anyhow::ensure!(page.problems.is_empty() || previous.is_some(), page.problems.join("\n"));
        page.problems.iter().for_each(|problem| note(format_args!("error: {problem}; retrying")));
        let new: Vec<&Row> = match &previous {
            Some(seen) => page.events.iter().filter(|row| !seen.contains(&key(row))).collect(),
            None => {
                page.searched.iter().for_each(|range| note(format_args!("searched {range}")));
                page.events.iter().take(TAIL_START).collect()
            }
        };
        if new.len() == MAX_LIMIT {
            note(format_args!("at least {MAX_LIMIT} events arrived at once, so some may not be shown"));
        }
        for row in new.into_iter().rev() {
            if filter.json { line(serde_json::to_string(row)?) } else { show(row) }
        }
        // An outbox that could not be read has no rows on this page, so remember its earlier ones.
        let is_absent = |outbox: &String| page.events.iter().all(|row| row.outbox != *outbox);
        let earlier = previous.into_iter().flatten().filter(|(outbox, _)| is_absent(outbox));
        previous = Some(earlier.chain(page.events.iter().map(key)).collect());
        sleep(TAIL_INTERVAL.max(began.elapsed() * TAIL_PAUSE_FACTOR)).await;
    }
}

fn show(row: &Row) {
    let Row { created_at, outbox, outbox_id, state, topic, event_type, aggregate_id, .. } = row;
    let payload = if row.payload_kind == "json" { &row.payload_preview } else { row.payload_kind };
    line(printable(&format!(
        "{created_at}  {outbox} {outbox_id}  {state:<9}  {topic}  {event_type}  {aggregate_id}  {payload}"
    )));
}
