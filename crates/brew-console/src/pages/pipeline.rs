//! The Pipeline page, which shows the live backlog, publishers and consumers.

use std::time::Duration;

use askama::Template;
use axum::response::Response;

use super::{Frame, Rendered, html, live};
use crate::{
    monitor::{Backlog, Consumers, INTERVAL, Outboxes},
    problem::Result,
    state::App,
};

#[derive(Template)]
#[template(path = "pipeline.html")]
struct Page {
    frame: Frame,
    outboxes: Outboxes,
    consumers: Consumers,
}

#[derive(Template)]
#[template(path = "pipeline_live.html")]
struct Figures {
    outboxes: Outboxes,
    consumers: Consumers,
}

async fn figures(console: &App) -> Figures {
    let (outboxes, consumers) =
        tokio::join!(console.monitor.outboxes(&console.options), console.monitor.consumers(&console.options));
    Figures { outboxes, consumers }
}

pub(crate) async fn page(console: App) -> Rendered {
    let Figures { outboxes, consumers } = figures(&console).await;
    html(Page { frame: Frame::new(&console, "Pipeline"), outboxes, consumers })
}

pub(crate) async fn events(console: App) -> Result<Response> {
    let readings = futures::stream::unfold(console.clone(), |console| async move {
        tokio::time::sleep(INTERVAL).await;
        Some((Ok(figures(&console).await), console))
    });
    live(&console, readings)
}

fn state(backlog: &Backlog) -> &'static str {
    match backlog {
        Backlog { paused: true, .. } => "paused",
        Backlog { oldest_pending_age_ms: 10_000.., .. } => "behind",
        Backlog { parked: 1.., .. } => "parked rows",
        _ => "up to date",
    }
}

fn oldest(backlog: &Backlog) -> String {
    match backlog.oldest_pending_age_ms {
        0 => "–".to_owned(),
        ms @ ..60_000 => format!("{:.1} s", ms as f64 / 1000.0),
        ms => humantime::format_duration(Duration::from_secs(ms / 60_000 * 60)).to_string(),
    }
}

fn peak(backlog: &Backlog) -> i64 {
    backlog.history.iter().map(|(_, pending)| *pending).max().unwrap_or_default()
}

/// Returns the points of the SVG line that charts the backlog. For each point, x is the sample's age in seconds, and y
/// is its number of pending rows as a percentage of the peak. A peak below 10 counts as 10. Both coordinates are
/// negated, so the line extends left and up.
fn chart(backlog: &Backlog) -> String {
    let top = peak(backlog).max(10);
    backlog
        .history
        .iter()
        .map(|(at, pending)| format!("-{:.1},-{} ", at.elapsed().as_secs_f64(), pending * 100 / top))
        .collect()
}

/// Adds thousands separators, as in `1,250,000`.
fn grouped(number: impl ToString) -> String {
    number.to_string().as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect::<Vec<_>>().join(",")
}
