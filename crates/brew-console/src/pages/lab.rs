//! The page of the crash lab.

use askama::Template;
use axum::{extract::Path, response::Redirect};

use super::{Frame, Rendered, html};
use crate::{
    crash_lab::{CrashLab, Progress, Step},
    problem::{Problem, Result, panel},
    state::App,
};

#[derive(Template)]
#[template(path = "lab.html")]
struct Page {
    frame: Frame,
    lab: Progress,
    problem: Option<Problem>,
}

pub(crate) async fn page(console: App) -> Rendered {
    let read = panel("the lab's database and topic", CrashLab::new(&console.options)?.progress()).await;
    html(Page {
        frame: Frame::new(&console, "Crash lab"),
        problem: read.as_ref().err().cloned(),
        lab: read.unwrap_or_default(),
    })
}

pub(crate) async fn run(console: App, Path(step): Path<Step>) -> Result<Redirect> {
    let _exclusive = console.action.lock().await;
    CrashLab::new(&console.options)?.run(step).await?;
    Ok(Redirect::to("/lab"))
}

fn flagged(items: &[(i64, bool)]) -> usize {
    items.iter().filter(|(_, flag)| *flag).count()
}
