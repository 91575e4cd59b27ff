//! The Timers page, which lists and cancels the events that are scheduled for later.

use askama::Template;
use axum::{Extension, Form, extract::Query, response::Redirect};
use operations::{status::State, timestamp};
use outbox::timers::{self, Timer};
use serde::Deserialize;

use super::{Frame, Rendered, encoded, html};
use crate::{
    access::Visitor,
    actions::decider,
    problem::{Problem, Result, panel},
    state::App,
};

const SHOWN: u16 = 100;

#[derive(Template)]
#[template(path = "timers.html")]
struct Page {
    frame: Frame,
    outboxes: Vec<String>,
    filter: Filter,
    timers: Vec<Timer>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filter {
    source: String,
    /// A key or an aggregate.
    q: String,
}

pub(crate) async fn page(console: App, Query(mut filter): Query<Filter>) -> Rendered {
    let sampled = console.monitor.outboxes.get().await?;
    if filter.source.is_empty() {
        let first = sampled.iter().min_by_key(|outbox| outbox.state() != State::OverdueTimers);
        filter.source = first.ok_or_else(|| Problem::not_found("there is no outbox"))?.name.clone();
    }
    let client = console.options.databases().select(Some(&filter.source), "source")?.open_outbox().await?;
    let timers = panel("Postgres", timers::list(&client, &filter.q, SHOWN)).await?;
    let outboxes = sampled.iter().map(|outbox| outbox.name.clone()).collect();
    html(Page { frame: Frame::new(&console, "Timers"), outboxes, filter, timers })
}

#[derive(Deserialize)]
pub(crate) struct Cancellation {
    source: String,
    #[serde(default)]
    key: String,
    reason: String,
}

pub(crate) async fn cancel(
    console: App,
    visitor: Extension<Visitor>,
    form: Form<Cancellation>,
) -> Result<Redirect> {
    let decider = decider(&visitor, &form.reason)?;
    let mut client = console.options.databases().select(Some(&form.source), "source")?.open_outbox().await?;
    if !timers::cancel(&mut client, &form.key, decider).await? {
        return Err(Problem::not_found("no timer with this key is waiting; it may have fired"));
    }
    Ok(Redirect::to(&format!("/timers?source={}", encoded(&form.source))))
}

fn due(timer: &Timer) -> String {
    timestamp::format(timer.due_at)
}
