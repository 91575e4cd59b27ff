//! Audit: the latest operator actions.

use askama::Template;
use futures::future::join_all;
use operations::audit::{self, Entry};

use super::{Frame, Rendered, clock, html};
use crate::{
    App,
    problem::{Problem, panel},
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
    for read in join_all(
        console.options.databases.all().iter().map(|one| panel(&one.name, audit::entries(one, SHOWN))),
    )
    .await
    {
        match read {
            Ok(found) => entries.extend(found),
            Err(problem) => problems.push(problem),
        }
    }
    html(Page { frame: Frame::new(&console, "Audit"), entries: audit::newest(entries, SHOWN), problems })
}
