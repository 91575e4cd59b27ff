//! The Failures page, which shows parked rows and dead letters, grouped by cause. A parked row is an outbox row that
//! cannot be published until an operator intervenes.

use askama::Template;
use axum::extract::Query;
use events::header;
use futures::future::join_all;
use operations::{
    Database,
    dead_letters::{Queue, REDRIVE_BATCH, Subscription, all_subscriptions, is_blocked_reason, position},
};
use serde::Deserialize;

use super::{Frame, Rendered, encoded, html};
use crate::{
    monitor::Outboxes,
    options::Options,
    problem::{Result, panel},
    state::App,
};

/// The maximum number of failures that the page lists for each outbox and each dead letter topic.
const OFFERED: usize = REDRIVE_BATCH;
const PREVIEW_CHARS: usize = 300;

#[derive(Template)]
#[template(path = "failures.html")]
struct Page {
    frame: Frame,
    done: Done,
    sections: [Section; 2],
    outboxes: Outboxes,
}

/// The result of the action that redirected to this page.
#[derive(Deserialize)]
pub(crate) struct Done {
    redriven: Option<usize>,
    discarded: Option<usize>,
}

struct Section {
    title: &'static str,
    path: &'static str,
    sources: Vec<Result<Source>>,
}

impl Section {
    fn is_empty(&self) -> bool {
        self.sources.iter().all(|source| source.as_ref().is_ok_and(|source| source.causes.is_empty()))
    }
}

/// One outbox or one dead letter topic, with its failures.
struct Source {
    name: String,
    /// The failures, grouped by cause. Within a group, they are in the order in which they should be redriven.
    causes: Vec<Vec<Failure>>,
    has_more: bool,
}

struct Failure {
    /// An outbox id, or a position in the dead letter topic.
    id: String,
    aggregate: String,
    event_type: String,
    reason: String,
    detail: String,
}

impl Source {
    /// Groups `failures` by cause. Error messages that differ only in their numbers, such as sizes and offsets, count
    /// as one cause.
    fn group(name: &str, failures: impl ExactSizeIterator<Item = Failure>) -> Self {
        let cause = |failure: &Failure| failure.reason.replace(|c: char| c.is_ascii_digit(), "");
        let has_more = failures.len() > OFFERED;
        let mut groups: Vec<(String, Vec<Failure>)> = Vec::new();
        for (cause, failure) in failures.take(OFFERED).map(|failure| (cause(&failure), failure)) {
            // A record is also dead-lettered if its aggregate already has an unresolved dead letter. Put such a record
            // in the same group as the earlier dead letter, so that both are redriven together.
            let is_head =
                |other: &Failure| is_blocked_reason(&failure.reason) && other.aggregate == failure.aggregate;
            match groups.iter_mut().find(|(known, group)| *known == cause || group.iter().any(is_head)) {
                Some((_, group)) => group.push(failure),
                None => groups.push((cause, vec![failure])),
            }
        }
        Self { name: name.to_owned(), causes: groups.into_iter().map(|(_, group)| group).collect(), has_more }
    }
}

pub(crate) async fn page(console: App, Query(done): Query<Done>) -> Rendered {
    let options = &console.options;
    let rows = join_all(options.databases.all().iter().map(|one| panel(&one.name, parked_rows(one))));
    let letters = async {
        let subscriptions = all_subscriptions(&options.databases, &options.kafka);
        match panel("the dead letter topics in Kafka", subscriptions).await {
            Ok(all) => {
                join_all(all.iter().map(|one| panel(&one.consumer, dead_letters_of(one, options)))).await
            }
            Err(problem) => vec![Err(problem)],
        }
    };
    let (rows, letters, outboxes) = tokio::join!(rows, letters, console.monitor.outboxes(options));
    let sections = [
        Section { title: "Parked or retrying rows", path: "rows", sources: rows },
        Section { title: "Dead letters", path: "dead-letters", sources: letters },
    ];
    html(Page { frame: Frame::new(&console, "Failures"), done, sections, outboxes })
}

async fn parked_rows(database: &Database) -> Result<Source> {
    let client = database.open().await?;
    let rows = match outbox::is_inbox_only(&client).await? {
        true => Vec::new(),
        false => outbox::parked(&client, i64::MIN, OFFERED as i64 + 1).await?,
    };
    let failure = |row: outbox::Parked| {
        let state = if row.parked { "parked" } else { "retrying" };
        Failure {
            id: row.outbox_id.to_string(),
            detail: format!("to {}, {state}, blocks {} later row(s)", row.topic, row.behind),
            aggregate: row.aggregate_id,
            event_type: row.event_type,
            reason: row.reason,
        }
    };
    Ok(Source::group(&database.name, rows.into_iter().map(failure)))
}

async fn dead_letters_of(subscription: &Subscription, options: &Options) -> Result<Source> {
    let queue = Queue::read_bounded(subscription, &options.kafka).await?;
    let preview = |bytes: &[u8]| String::from_utf8_lossy(bytes).chars().take(PREVIEW_CHARS).collect();
    let failure = |letter: messaging::DeadLetter| Failure {
        id: position(&letter.received.place()),
        aggregate: preview(&letter.received.key),
        event_type: letter.received.header(header::EVENT_TYPE).unwrap_or_default().to_owned(),
        detail: preview(&letter.received.payload),
        reason: letter.reason,
    };
    Ok(Source::group(&queue.topic, queue.letters.into_iter().map(failure)))
}
