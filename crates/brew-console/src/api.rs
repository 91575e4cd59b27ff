//! The JSON API under `/api/v1`. Its OpenAPI document is generated from the handlers and their doc comments.

use axum::{Json, response::IntoResponse};
use serde::Serialize;
use utoipa::{
    OpenApi, ToSchema,
    openapi::security::{Http, HttpAuthScheme, SecurityScheme},
};

// The glob import brings in the types that utoipa generates for the shop's handlers, so `paths` can list the handlers
// by their bare names. If `paths` used module paths, utoipa would add them to the document as tags.
use crate::{monitor::Backlog, problem::Problem, shop::api::*, state::App};

#[derive(OpenApi)]
#[openapi(
    info(title = "Brew", description = "Orders and outbox status."),
    paths(place_order, list_orders, get_order, cancel_order, list_outboxes),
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
    status: Option<Backlog>,
    error: Option<String>,
}

/// Read the status of every outbox. Only operators may call this endpoint.
#[utoipa::path(get, path = "/api/v1/outboxes", responses(
    (status = 200, description = "The figures may be ten seconds old", body = Vec<Outbox>),
    (status = "default", description = "An error", body = Problem)))]
pub(crate) async fn list_outboxes(console: App) -> Json<Vec<Outbox>> {
    let outboxes = console.monitor.outboxes(&console.options).await.into_iter();
    let describe = |(name, backlog): (String, Result<Backlog, Problem>)| {
        let error = backlog.as_ref().err().map(Problem::to_string);
        Outbox { name, error, status: backlog.ok() }
    };
    Json(outboxes.map(describe).collect())
}
