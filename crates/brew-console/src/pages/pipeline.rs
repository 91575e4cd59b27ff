//! The Pipeline page, which shows the live backlog, publishers and consumers.

use std::time::Duration;

use askama::Template;
use axum::{extract::Query, response::Response};
use futures::FutureExt;
use operations::status::{Backlog, Consumer, Outbox};
use serde::Deserialize;

use super::{Frame, Rendered, chart::chart, encoded, grouped, html, polled};
use crate::{monitor::Samples, problem::Result, state::App};

/// This many outboxes get a card with charts. The others are listed in a table.
const MAX_CARDS: usize = 6;

#[derive(Template)]
#[template(path = "pipeline.html")]
struct Page {
    frame: Frame,
    figures: Figures,
}

#[derive(Template)]
#[template(path = "pipeline_live.html")]
struct Figures {
    only: String,
    samples: Samples,
}

#[derive(Deserialize)]
pub(crate) struct Only {
    /// The name of the only outbox to show.
    #[serde(default)]
    outbox: String,
}

impl Figures {
    async fn read(console: App, only: String) -> Self {
        Self { only, samples: console.monitor.samples().await }
    }

    /// The outboxes to show, with the unhealthy ones first. Healthy ones keep their order, so that they do not jump.
    fn sorted(&self) -> Vec<&Outbox> {
        let mut all: Vec<_> = self
            .samples
            .outboxes
            .iter()
            .filter(|one| self.only.is_empty() || one.name == self.only)
            .collect();
        all.sort_by_key(|outbox| {
            (outbox.state().is_healthy(), Some(outbox.state()).filter(|state| !state.is_healthy()))
        });
        all
    }

    fn consumers(&self) -> Vec<&Consumer> {
        let mut all = Vec::from_iter(&self.samples.consumers.all);
        all.sort_by_key(|consumer| !consumer.is_broken());
        all
    }

    /// The charts of healthy outboxes must not push a broken consumer out of sight.
    fn leads_with_consumers(&self) -> bool {
        let consumers = &self.samples.consumers;
        let is_broken = consumers.all.iter().any(Consumer::is_broken) || !consumers.newcomers.is_empty();
        is_broken && self.sorted().iter().all(|outbox| outbox.state().is_healthy())
    }
}

pub(crate) async fn page(console: App, Query(Only { outbox }): Query<Only>) -> Rendered {
    if !outbox.is_empty() {
        console.options.databases().select(Some(&outbox), "outbox")?;
    }
    let figures = Figures::read(console.clone(), outbox).await;
    html(Page { frame: Frame::new(&console, "Pipeline"), figures })
}

pub(crate) async fn events(console: App, Query(only): Query<Only>) -> Result<Response> {
    polled(console, move |console, pool| {
        Figures::read(console, only.outbox.clone()).map(|read| (Ok(read), pool))
    })
}

fn oldest(backlog: &Backlog) -> String {
    match backlog.oldest_pending_age_ms {
        0 => "0 s".to_owned(),
        ms @ ..60_000 => format!("{:.1} s", ms as f64 / 1000.0),
        ms => humantime::format_duration(Duration::from_secs(ms / 60_000 * 60)).to_string(),
    }
}

/// Formats a figure that may be unknown.
fn figure<T: ToString>(number: &Option<T>) -> String {
    number.as_ref().map_or("–".to_owned(), |number| grouped(number.to_string()))
}

fn rate(rows_per_second: &Option<f64>) -> String {
    figure(&rows_per_second.map(f64::round))
}
