//! Handles the forms of the Failures page. A redrive or discard form submits the ids of the failures that the operator
//! saw, so the action never affects a failure that occurred after the page was loaded.

use axum::{Extension, Form, response::Redirect};
use operations::dead_letters::{Queue, all_subscriptions, position};
use outbox::Decider;
use serde::Deserialize;

use crate::{
    access::Visitor,
    problem::{Problem, Result},
    state::App,
};

const MAX_REASON_CHARS: usize = 500;

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "kebab-case")]
enum Action {
    RedriveOne,
    RedriveAll,
    Discard,
}

#[derive(Deserialize)]
pub(crate) struct Decision {
    source: String,
    /// The outbox ids or dead letter positions to act on, separated by spaces. They are in the same order as on the
    /// page.
    ids: String,
    action: Action,
    reason: String,
    /// The confirmation checkbox, which the operator must tick to discard.
    confirmed: Option<String>,
}

impl Decision {
    fn ids(&self) -> Result<Vec<&str>> {
        let ids = self.ids.split_whitespace();
        match self.action {
            Action::Discard if self.confirmed.is_none() => {
                Err(Problem::invalid("tick the box to confirm the discard"))
            }
            Action::RedriveOne => Ok(ids.take(1).collect()),
            Action::RedriveAll | Action::Discard => Ok(ids.collect()),
        }
    }

    fn done(&self, count: usize) -> Redirect {
        let outcome = if self.action == Action::Discard { "discarded" } else { "redriven" };
        Redirect::to(&format!("/failures?{outcome}={count}"))
    }
}

fn decider<'a>(visitor: &'a Visitor, reason: &'a str) -> Result<Decider<'a>> {
    let why = reason.trim();
    if !(1..=MAX_REASON_CHARS).contains(&why.chars().count()) || why.contains(char::is_control) {
        return Err(Problem::invalid(format!(
            "reason: must be one line of 1 to {MAX_REASON_CHARS} characters"
        )));
    }
    Ok(Decider { who: visitor.caller.subject(), why })
}

pub(crate) async fn on_rows(
    console: App,
    visitor: Extension<Visitor>,
    form: Form<Decision>,
) -> Result<Redirect> {
    let decider = decider(&visitor, &form.reason)?;
    let parse = |id: &str| id.parse().map_err(|_| Problem::invalid("ids: must be outbox ids"));
    let ids: Vec<i64> = form.ids()?.into_iter().map(parse).collect::<Result<_>>()?;
    let action =
        if form.action == Action::Discard { outbox::Action::Discard } else { outbox::Action::Redrive };
    let mut client = console.options.databases.select(Some(&form.source), "source")?.open().await?;
    let mut count = 0;
    for id in ids {
        match outbox::decide(&mut client, action, id, decider, false).await {
            Ok(_) => count += 1,
            // The row was published or discarded after the page was loaded.
            Err(outbox::Error::NotParked(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(form.done(count))
}

pub(crate) async fn on_dead_letters(
    console: App,
    visitor: Extension<Visitor>,
    form: Form<Decision>,
) -> Result<Redirect> {
    let (decider, ids) = (decider(&visitor, &form.reason)?, form.ids()?);
    let subscriptions = all_subscriptions(&console.options.databases, &console.options.kafka).await?;
    let subscription = subscriptions.into_iter().find(|one| one.dead_letter_topic() == form.source);
    let subscription = subscription.ok_or_else(|| Problem::invalid("source: must be a dead letter topic"))?;
    let _exclusive = console.action.lock().await;
    let mut queue = Queue::read_bounded(&subscription, &console.options.kafka).await?;
    let letters = queue.take(|letter| ids.contains(&position(&letter.received.place()).as_str()));
    match form.action {
        Action::Discard => queue.discard(&letters, decider).await?,
        Action::RedriveOne | Action::RedriveAll => queue.redrive(&letters, decider).await?,
    }
    Ok(form.done(letters.len()))
}

#[derive(Deserialize)]
pub(crate) struct Switch {
    source: String,
    paused: bool,
    reason: String,
}

pub(crate) async fn on_outbox(
    console: App,
    visitor: Extension<Visitor>,
    form: Form<Switch>,
) -> Result<Redirect> {
    let decider = decider(&visitor, &form.reason)?;
    let mut client = console.options.databases.select(Some(&form.source), "source")?.open().await?;
    outbox::pause(&mut client, form.paused, decider).await?;
    console.monitor.expire().await;
    Ok(Redirect::to("/failures#publishing"))
}
