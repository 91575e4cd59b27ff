//! The Find page, which follows an event from its outbox row through Kafka to each consumer.

use askama::Template;
use axum::extract::Query;
use operations::find::{DEFAULT_DEPTH, Search, find};
use serde::Deserialize;

use super::{Frame, Rendered, clock, encoded, html};
use crate::{options::Options, state::App};

#[derive(Template)]
#[template(path = "find.html")]
struct Page {
    frame: Frame,
    query: String,
    search: Option<Search>,
    jaeger: String,
}

#[derive(Deserialize)]
pub(crate) struct SearchForm {
    #[serde(default)]
    q: String,
}

pub(crate) async fn page(console: App, form: Query<SearchForm>) -> Rendered {
    let (Options { databases, kafka, jaeger, .. }, query) = (&console.options, form.q.trim().to_owned());
    let search =
        if query.is_empty() { None } else { Some(find(databases, kafka, &query, DEFAULT_DEPTH).await?) };
    html(Page { frame: Frame::new(&console, "Find"), query, search, jaeger: jaeger.clone() })
}
