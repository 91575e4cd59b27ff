//! The Find page, which follows an event from its outbox row through Kafka to each consumer.

use askama::Template;
use axum::extract::Query;
use operations::find::{DEFAULT_DEPTH, Search, find, find_row};
use serde::Deserialize;

use super::{Frame, Rendered, actions::field_name, clock, encoded, html};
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
    /// With `row`, selects one row of one outbox instead of searching for `q`.
    outbox: Option<String>,
    row: Option<i64>,
}

pub(crate) async fn page(console: App, form: Query<SearchForm>) -> Rendered {
    let Options { kafka, jaeger, .. } = &console.options;
    let databases = &console.options.databases();
    let query = form.q.trim().to_owned();
    let search = match form.outbox.as_ref().zip(form.row) {
        Some((outbox, id)) => Some(find_row(databases, kafka, outbox, id).await?),
        None if query.is_empty() => None,
        None => Some(find(databases, kafka, &query, DEFAULT_DEPTH).await?),
    };
    html(Page { frame: Frame::new(&console, "Find"), query, search, jaeger: jaeger.clone() })
}
