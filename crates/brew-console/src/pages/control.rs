//! Pauses, resumes or retires a consumer, or accepts its gaps. A dry run serves as the confirmation.

use askama::Template;
use axum::{
    Extension, Form,
    response::{IntoResponse, Redirect, Response},
};
use operations::consumers::{Control, control_consumer};
use serde::Deserialize;

use super::{Frame, html};
use crate::{
    access::Visitor,
    actions::decider,
    problem::{Problem, Result},
    state::App,
};

#[derive(Deserialize)]
pub(crate) struct ControlForm {
    /// The name of the consumer's database.
    source: String,
    consumer: String,
    action: String,
    /// Only the confirmation page sends a reason. Without one, nothing changes.
    reason: Option<String>,
}

#[derive(Template)]
#[template(path = "control.html")]
struct Confirmation {
    frame: Frame,
    form: ControlForm,
    effect: String,
}

pub(crate) async fn submit(
    console: App,
    visitor: Extension<Visitor>,
    Form(form): Form<ControlForm>,
) -> Result<Response> {
    let control = match form.action.as_str() {
        "pause" => Control::Pause,
        "resume" => Control::Resume,
        "accept-gap" => Control::AcceptGap,
        "retire" => Control::Retire,
        _ => return Err(Problem::invalid("action: must be pause, resume, accept-gap or retire")),
    };
    let database = console.options.databases().select(Some(&form.source), "source")?;
    let decider = decider(&visitor, form.reason.as_deref().unwrap_or("dry run"))?;
    let dry_run = form.reason.is_none();

    let exclusive = console.action.lock().await;
    let effect =
        control_consumer(&database, &console.options.kafka, &form.consumer, control, decider, dry_run)
            .await?;
    drop(exclusive);

    if dry_run {
        let frame = Frame::new(&console, "Confirm");
        return Ok(html(Confirmation { frame, form, effect })?.into_response());
    }
    console.monitor.consumers.refresh().await;
    Ok(Redirect::to("/failures#consumers").into_response())
}
