//! The Audit page, which lists the latest operator actions.

use askama::Template;
use futures::future::join_all;
use operations::audit::{self, Entry};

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
    let (mut entries, mut problems) = (Vec::new(), Vec::new());
    let databases = console.options.databases.all().iter();
    for read in join_all(databases.map(|one| panel(&one.name, audit::entries(one, SHOWN)))).await {
        match read {
            Ok(found) => entries.extend(found),
            Err(problem) => problems.push(problem),
        }
    }
    html(Page { frame: Frame::new(&console, "Audit"), entries: audit::newest(entries, SHOWN), problems })
}
