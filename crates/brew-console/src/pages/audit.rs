//! The Audit page, which lists the latest operator actions.

use askama::Template;
use operations::{
    Pool,
    audit::{self, Entry},
};

use super::{Frame, Rendered, clock, html};
use crate::{
    problem::{Problem, panel},
    state::App,
};

const SHOWN: u16 = 100;

#[derive(Template)]
#[template(path = "audit.html")]
struct Page {
    frame: Frame,
    entries: Vec<Entry>,
    problems: Vec<Problem>,
}

pub(crate) async fn page(console: App) -> Rendered {
    let (mut entries, mut problems, mut pool) = (Vec::new(), Vec::new(), Pool::default());
    for database in console.options.databases().all() {
        match panel(&database.name, audit::entries(&mut pool, database, SHOWN)).await {
            Ok(found) => entries.extend(found),
            Err(problem) => problems.push(problem),
        }
    }
    html(Page { frame: Frame::new(&console, "Audit"), entries: audit::newest(entries, SHOWN), problems })
}
