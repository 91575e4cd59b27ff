//! The Failures page, which shows parked rows, waiting events and dead letters, grouped by cause. A parked row is an
//! outbox row that cannot be published until an operator intervenes.

use std::{collections::HashSet, sync::Arc};

use askama::Template;
use axum::{extract::Query, response::Response};
use inbox::status::ConsumerStatus;
use operations::{
    Pool,
    actions::Kind,
    failures::{Cause, Failure, FailureList},
    status::Consumers,
};
use serde::Deserialize;
use utoipa::IntoParams;

use super::{Frame, Rendered, actions::field_name, clock, encoded, grouped, html, polled};
use crate::{
    actions::{Failures, list_failures},
    problem::Result,
    state::App,
};

/// A group shows this many failures, and the others after a click.
const SHOWN: usize = 5;

#[derive(Template)]
#[template(path = "failures.html")]
struct Page {
    frame: Frame,
    done: Done,
    only: String,
    /// Each outbox's name, and whether it is known to be paused.
    outboxes: Vec<(String, bool)>,
    lists: Lists,
}

#[derive(Template)]
#[template(path = "failures_live.html")]
struct Lists {
    found: Failures,
    consumers: Arc<Consumers>,
    can_select: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Only {
    /// Lists only this outbox, inbox or dead letter topic. Without it, at most 20 outboxes are listed.
    #[serde(default)]
    pub(crate) source: String,
}

/// The result of the action that redirected to this page.
#[derive(Deserialize)]
pub(crate) struct Done {
    redriven: Option<usize>,
    discarded: Option<usize>,
}

impl Lists {
    async fn read(console: &App, pool: &mut Pool, only: &str) -> Result<Self> {
        let mut found = list_failures(console, pool, only).await?;
        hide_duplicate_dead_letters(&mut found);
        Ok(Self {
            found,
            consumers: console.monitor.consumers.latest().unwrap_or_default(),
            can_select: !console.options.access.read_only,
        })
    }

    fn sections(&self) -> Vec<(&'static str, &[FailureList])> {
        let mut sections = vec![("Parked or retrying rows", self.found.rows.as_slice())];
        if self.found.waiting_events.is_empty() {
            sections.push(("Dead letters", self.found.dead_letters.as_slice()));
        } else {
            sections.push(("Waiting events", self.found.waiting_events.as_slice()));
            sections.push(("Other dead letters", self.found.dead_letters.as_slice()));
        }
        sections
    }

    fn has_controls(&self) -> bool {
        self.consumers.all.iter().flat_map(|consumer| consumer.statuses.values()).any(is_controllable)
    }
}

fn is_controllable(status: &ConsumerStatus) -> bool {
    status.is_registered || !status.gaps.is_empty()
}

/// A parked event also has a dead letter. The page shows it once, as the waiting event.
fn hide_duplicate_dead_letters(found: &mut Failures) {
    for list in &mut found.dead_letters {
        let waiting = found.waiting_events.iter().flat_map(|events| &events.failures);
        let shown: HashSet<&String> = waiting
            .filter_map(|event| event.dead_letter.as_ref())
            .filter(|letter| letter.source == list.source)
            .map(|letter| &letter.id)
            .collect();

        let listed = list.failures.len();
        list.failures.retain(|letter| !shown.contains(&letter.target.id));
        list.total -= listed - list.failures.len();
    }
    found.dead_letters.retain(|list| list.total > 0);
}

/// Groups the failures of `list` by their cause and topic, and keeps their order. A blocked dead letter joins the group
/// of the dead letter that blocks it, so that both are redriven together.
fn by_cause(list: &FailureList) -> Vec<Vec<&Failure>> {
    let mut groups: Vec<Vec<&Failure>> = Vec::new();
    for failure in &list.failures {
        let blocks_it =
            |other: &&Failure| failure.cause == Cause::Blocked && other.aggregate_id == failure.aggregate_id;
        let is_alike = |first: &Failure| first.cause == failure.cause && first.topic == failure.topic;
        let blocking = groups.iter().position(|group| group.iter().any(blocks_it));
        match blocking.or_else(|| groups.iter().position(|group| is_alike(group[0]))) {
            Some(index) => groups[index].push(failure),
            None => groups.push(vec![failure]),
        }
    }
    groups
}

fn is_row(failure: &Failure) -> bool {
    failure.target.kind == Kind::Row
}

fn is_waiting(failure: &Failure) -> bool {
    failure.target.kind == Kind::WaitingEvent
}

pub(crate) async fn page(console: App, Query(done): Query<Done>, Query(only): Query<Only>) -> Rendered {
    let lists = Lists::read(&console, &mut Pool::default(), &only.source).await?;
    let outboxes = console.monitor.outboxes.latest().unwrap_or_default();
    let outboxes = outboxes
        .iter()
        .map(|one| (one.name.clone(), one.backlog.as_ref().is_ok_and(|backlog| backlog.paused)))
        .collect();
    html(Page { frame: Frame::new(&console, "Failures"), done, only: only.source, outboxes, lists })
}

pub(crate) async fn events(console: App, Query(only): Query<Only>) -> Result<Response> {
    polled(console, move |console, mut pool| {
        let only = only.source.clone();
        async move { (Lists::read(&console, &mut pool, &only).await, pool) }
    })
}
