//! Handles the forms that act on events. A form submits the ids that the operator selected, so an action never affects
//! an event that the operator has not seen.

use askama::Template;
use axum::{Extension, Form, response::Redirect};
use operations::actions::{Action, Kind, Outcome, Target};
use serde::Deserialize;

use super::{Frame, Rendered, html};
use crate::{
    access::Visitor,
    actions::{ActionRequest, decider, perform},
    problem::{Problem, Result},
    state::App,
};

/// The fields `action` and `reason`, and one field for each selected event. That field's name is `row`,
/// `waiting-event` or `dead-letter`, and its value is `ID SOURCE`.
///
/// A field such as `waiting-event of ID SOURCE` holds that row's failure at a consumer. A redrive or a discard of the
/// row acts on such failures instead.
type Selection = Form<Vec<(String, String)>>;

#[derive(Template)]
#[template(path = "confirm.html")]
struct Confirmation {
    frame: Frame,
    request: ActionRequest,
    changed: Vec<Outcome>,
    skipped: Vec<Outcome>,
}

impl Confirmation {
    fn lists(&self) -> [&[Outcome]; 2] {
        [&self.changed, &self.skipped]
    }
}

fn parse(Form(fields): Selection, dry_run: bool) -> Result<ActionRequest> {
    let field = |wanted| fields.iter().find(|(name, _)| name == wanted).map_or("", |(_, value)| value);
    let action = [Action::Redrive, Action::Discard, Action::Republish]
        .into_iter()
        .find(|action| verb(action) == field("action"));
    let action = action.ok_or_else(|| Problem::invalid("action: must be redrive, discard or republish"))?;

    let mut targets = Vec::new();
    for (name, value) in &fields {
        let suffix = format!(" of {value}");
        let at_consumers = fields.iter().filter(|_| name == "row" && action != Action::Republish);
        let failures = Vec::from_iter(
            at_consumers.filter_map(|(name, value)| target(name.strip_suffix(&suffix)?, value)),
        );
        targets.extend(target(name, value).filter(|_| failures.is_empty()));
        targets.extend(failures);
    }

    Ok(ActionRequest {
        action,
        targets,
        topic: field("topic").trim().to_owned(),
        reason: field("reason").to_owned(),
        dry_run,
    })
}

fn target(name: &str, value: &str) -> Option<Target> {
    let kind = [Kind::Row, Kind::WaitingEvent, Kind::DeadLetter]
        .into_iter()
        .find(|kind| field_name(kind) == name)?;
    let (id, source) = value.split_once(' ').unwrap_or((value, ""));
    Some(Target::new(kind, source, id))
}

fn verb(action: &Action) -> &'static str {
    match action {
        Action::Discard => "discard",
        Action::Republish => "republish",
        Action::Redrive => "redrive",
    }
}

pub(super) fn field_name(kind: &Kind) -> &'static str {
    match kind {
        Kind::Row => "row",
        Kind::WaitingEvent => "waiting-event",
        Kind::DeadLetter => "dead-letter",
    }
}

pub(crate) async fn confirm(console: App, visitor: Extension<Visitor>, selection: Selection) -> Rendered {
    let request = parse(selection, true)?;
    let (changed, skipped) =
        perform(&console, &visitor, &request).await?.into_iter().partition(|one| one.changed);
    html(Confirmation { frame: Frame::new(&console, "Confirm"), request, changed, skipped })
}

pub(crate) async fn on_selection(
    console: App,
    visitor: Extension<Visitor>,
    selection: Selection,
) -> Result<Redirect> {
    let request = parse(selection, false)?;
    let outcomes = perform(&console, &visitor, &request).await?;
    let count = outcomes.iter().filter(|outcome| outcome.changed).count();

    Ok(Redirect::to(&match request.action {
        Action::Redrive => format!("/failures?redriven={count}"),
        Action::Discard => format!("/failures?discarded={count}"),
        Action::Republish => "/audit".to_owned(),
    }))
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
    let mut client = console.options.databases().select(Some(&form.source), "source")?.open_outbox().await?;
    outbox::admin::pause(&mut client, form.paused, decider).await?;
    console.monitor.outboxes.refresh().await;
    Ok(Redirect::to("/failures#publishing"))
}
