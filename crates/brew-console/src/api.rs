//! The JSON API under `/api/v1`. Its OpenAPI document is generated from the handlers and their doc comments.

use axum::{Extension, Json, extract::Query, http::StatusCode, response::IntoResponse};
use operations::{
    Database, Pool,
    actions::Outcome,
    list,
    status::{self, Backlog, State},
    timed::ReadError,
};
use serde::Serialize;
use utoipa::{
    OpenApi, ToSchema,
    openapi::security::{Http, HttpAuthScheme, SecurityScheme},
};

// The glob import brings in the types that utoipa generates for the shop's handlers, so `paths` can list the handlers
// by their bare names. If `paths` used module paths, utoipa would add them to the document as tags.
use crate::{
    access::Visitor,
    actions::{self, ActionRequest, Failures},
    pages::failures::Only,
    problem::{self, Problem},
    shop::api::*,
    state::App,
};

#[derive(OpenApi)]
#[openapi(
    info(title = "Brew", description = "Orders, outbox status, events and failures."),
    paths(place_order, list_orders, get_order, cancel_order, list_outboxes, list_events, list_failures, perform_action),
    security(("bearer" = []))
)]
struct Document;

pub(crate) async fn document() -> impl IntoResponse {
    let mut document = Document::openapi();
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    document.components.get_or_insert_default().add_security_scheme("bearer", bearer);
    Json(document)
}

/// The result of reading one outbox. `status` is set if the read succeeded, and `error` is set if it failed.
#[derive(Serialize, ToSchema)]
pub(crate) struct Outbox {
    name: String,
    /// `up to date` and `catching up` are healthy. The other states are `unreachable`, `broken bridge`,
    /// `stopped stream`, `gap`, `schema drift`, `paused`, `no publisher`, `behind`, `overdue timers`, `failed rows`,
    /// `overdue partitions` and `publisher unknown`.
    state: &'static str,
    status: Option<Backlog>,
    error: Option<String>,
}

/// Read the status of every outbox. Only operators may call this endpoint.
#[utoipa::path(get, path = "/api/v1/outboxes", responses(
    (status = 200, description = "The latest sample of each outbox", body = Vec<Outbox>),
    (status = "default", description = "An error", body = Problem)))]
pub(crate) async fn list_outboxes(console: App) -> Json<Vec<Outbox>> {
    let describe = |outbox: &status::Outbox| Outbox {
        name: outbox.name.clone(),
        state: outbox.state().label(),
        status: outbox.backlog.clone().ok(),
        error: outbox.backlog.as_ref().err().map(ReadError::to_string),
    };
    let unread = |database: &Database, problem: &ReadError| Outbox {
        name: database.name.clone(),
        state: State::Unreachable.label(),
        status: None,
        error: Some(problem.to_string()),
    };
    Json(match console.monitor.outboxes.get().await {
        Ok(outboxes) => outboxes.iter().map(describe).collect(),
        Err(problem) => console.options.databases().all().iter().map(|one| unread(one, &problem)).collect(),
    })
}

/// List recent events, newest first. Only operators may call this endpoint.
///
/// One page reads at most 100,000 rows of each outbox. It can be empty and still have a `next_cursor`.
/// If an outbox cannot be read, the page names it in `problems`. A page without events is then an error.
#[utoipa::path(get, path = "/api/v1/events", params(list::Query), responses(
    (status = 200, description = "One page", body = list::Page),
    (status = "default", description = "An error", body = Problem)))]
pub(crate) async fn list_events(
    console: App,
    Query(query): Query<list::Query>,
) -> problem::Result<Json<list::Page>> {
    let page = list::list(&mut Pool::default(), &console.options.databases(), &query).await?;
    if page.events.is_empty() {
        require_complete(&page.problems)?;
    }
    Ok(Json(page))
}

/// List parked rows, retrying rows, waiting events and dead letters. Only operators may call this endpoint.
///
/// If a source cannot be read, the result names it in `problems`. A result without failures is then an error.
#[utoipa::path(get, path = "/api/v1/failures", params(Only), responses(
    (status = 200, description = "The failures", body = Failures),
    (status = "default", description = "An error", body = Problem)))]
pub(crate) async fn list_failures(console: App, Query(only): Query<Only>) -> problem::Result<Json<Failures>> {
    let found = actions::list_failures(&console, &mut Pool::default(), &only.source).await?;
    if found.rows.is_empty() && found.waiting_events.is_empty() && found.dead_letters.is_empty() {
        require_complete(&found.problems)?;
    }
    Ok(Json(found))
}

/// Fails if a source could not be read, because a script would take an empty result as proof that there is nothing.
fn require_complete(problems: &[String]) -> problem::Result<()> {
    match problems.is_empty() {
        true => Ok(()),
        false => Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, problems.join("; "))),
    }
}

/// Redrive, discard or republish events. Only operators may call this endpoint.
///
/// A redrive retries a waiting event, and a discard skips it.
/// A republish leaves all of an outbox's targets alone if one is over 14 days old. Their outcomes say why.
/// After an error, the action may be partly done. Repeating it causes at most duplicates.
#[utoipa::path(post, path = "/api/v1/actions", request_body = ActionRequest, responses(
    (status = 200, description = "The outcome for each target", body = Vec<Outcome>),
    (status = "default", description = "An error", body = Problem)))]
pub(crate) async fn perform_action(
    console: App,
    visitor: Extension<Visitor>,
    Json(request): Json<ActionRequest>,
) -> problem::Result<Json<Vec<Outcome>>> {
    actions::perform(&console, &visitor, &request).await.map(Json)
}
