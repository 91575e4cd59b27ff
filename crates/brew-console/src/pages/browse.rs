//! The Events page, which lists recent events. Its path is `/browse`, because `/events` is the Pipeline page's stream.

use askama::Template;
use axum::{
    extract::{Query, RawQuery},
    response::Response,
};
use operations::{
    Pool,
    list::{self, STATES},
};
use url::form_urlencoded;

use super::{Frame, Rendered, actions::field_name, clock, encoded, html, polled};
use crate::{event_list, problem::Result, state::App};

#[derive(Template)]
#[template(path = "browse.html")]
struct Page {
    frame: Frame,
    outboxes: Vec<String>,
    query: list::Query,
    /// The query string without its cursor.
    filters: String,
    is_live: bool,
    rows: Rows,
}

#[derive(Template)]
#[template(path = "browse_live.html")]
struct Rows {
    page: list::Page,
    /// False in the live tail, where a selected row could drop off the page.
    can_select: bool,
}

pub(crate) async fn page(console: App, raw: RawQuery, Query(query): Query<list::Query>) -> Rendered {
    render(console, raw, query, false).await
}

pub(crate) async fn tail(console: App, raw: RawQuery, Query(query): Query<list::Query>) -> Rendered {
    render(console, raw, query, true).await
}

async fn render(console: App, RawQuery(raw): RawQuery, query: list::Query, is_live: bool) -> Rendered {
    let databases = &console.options.databases();
    let raw = raw.unwrap_or_default();
    let page = event_list::read(&console, &mut Pool::default(), query.clone()).await?;
    let filters =
        form_urlencoded::parse(raw.as_bytes()).filter(|(name, value)| name != "cursor" && !value.is_empty());
    html(Page {
        frame: Frame::new(&console, "Events"),
        outboxes: databases.all().iter().map(|one| one.name.clone()).collect(),
        filters: form_urlencoded::Serializer::new(String::new()).extend_pairs(filters).finish(),
        rows: Rows { page, can_select: !is_live && !console.options.access.read_only },
        query,
        is_live,
    })
}

pub(crate) async fn events(console: App, Query(query): Query<list::Query>) -> Result<Response> {
    polled(console, move |console, mut pool| {
        let query = query.clone();
        async move {
            let page = event_list::read(&console, &mut pool, query).await;
            (page.map(|page| Rows { page, can_select: false }), pool)
        }
    })
}
