//! HTTP/JSON under `/api/v1`. The OpenAPI document is generated from these handlers and their comments.

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::{HeaderMap, StatusCode},
    response::IntoResponse,
};
use serde::Serialize;
use utoipa::{
    OpenApi, ToSchema,
    openapi::security::{Http, HttpAuthScheme, SecurityScheme},
};

use crate::{
    App,
    access::{Visitor, header},
    monitor::Backlog,
    orders::{NewOrder, Order, OrderPage, Orders, Selection},
    problem::{Problem, Result},
};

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

/// Place an order.
#[utoipa::path(
    post, path = "/api/v1/orders", request_body = NewOrder,
    params(("Idempotency-Key" = String, Header, description = "16 to 255 visible ASCII characters, reused on retries")),
    responses(
        (status = 201, description = "The new order", body = Order),
        (status = 200, description = "The order that this key placed earlier", body = Order),
        (status = 409, description = "The key was used for a different order", body = Problem),
        (status = "default", description = "An error", body = Problem)))]
pub(crate) async fn place_order(
    console: App,
    visitor: Extension<Visitor>,
    headers: HeaderMap,
    Json(new): Json<NewOrder>,
) -> Result<impl IntoResponse> {
    let key = header(&headers, "idempotency-key")
        .ok_or_else(|| Problem::invalid("the Idempotency-Key header is required"))?;
    let placed = Orders::connect(&console, &visitor).await?.place(new, key.to_owned()).await?;
    let status = if placed.replayed { StatusCode::OK } else { StatusCode::CREATED };
    Ok((status, [("location", format!("/api/v1/orders/{}", placed.order.order_id))], Json(placed.order)))
}

/// List orders, newest first.
#[utoipa::path(get, path = "/api/v1/orders", params(Selection), responses(
    (status = 200, description = "One page", body = OrderPage),
    (status = "default", description = "An error", body = Problem)))]
pub(crate) async fn list_orders(
    console: App,
    visitor: Extension<Visitor>,
    Query(selection): Query<Selection>,
) -> Result<Json<OrderPage>> {
    Orders::connect(&console, &visitor).await?.list(selection).await.map(Json)
}

/// Read an order.
#[utoipa::path(get, path = "/api/v1/orders/{id}", params(("id" = String, Path)), responses(
    (status = 200, description = "The order", body = Order),
    (status = "default", description = "An error", body = Problem)))]
pub(crate) async fn get_order(
    console: App,
    visitor: Extension<Visitor>,
    Path(id): Path<String>,
) -> Result<Json<Order>> {
    Orders::connect(&console, &visitor).await?.get(id).await.map(Json)
}

/// Cancel an order.
#[utoipa::path(post, path = "/api/v1/orders/{id}/cancel", params(("id" = String, Path)), responses(
    (status = 200, description = "The cancelled order", body = Order),
    (status = 409, description = "The order is completed", body = Problem),
    (status = "default", description = "An error", body = Problem)))]
pub(crate) async fn cancel_order(
    console: App,
    visitor: Extension<Visitor>,
    Path(id): Path<String>,
) -> Result<Json<Order>> {
    Orders::connect(&console, &visitor).await?.cancel(id).await.map(Json)
}

/// An outbox has either a status or an error.
#[derive(Serialize, ToSchema)]
pub(crate) struct Outbox {
    name: String,
    status: Option<Backlog>,
    error: Option<String>,
}

/// Read the status of every outbox. Only for operators.
#[utoipa::path(get, path = "/api/v1/outboxes", responses(
    (status = 200, description = "The figures may be ten seconds old", body = Vec<Outbox>),
    (status = "default", description = "An error", body = Problem)))]
pub(crate) async fn list_outboxes(console: App) -> Json<Vec<Outbox>> {
    let outboxes = console.monitor.outboxes(&console.options).await.into_iter();
    Json(
        outboxes
            .map(|(name, read)| Outbox {
                name,
                error: read.as_ref().err().map(Problem::to_string),
                status: read.ok(),
            })
            .collect(),
    )
}
