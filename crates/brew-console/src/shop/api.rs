//! The order endpoints of the HTTP API. The handlers' doc comments appear in the OpenAPI document.

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::{HeaderMap, StatusCode},
    response::IntoResponse,
};

use super::orders::{NewOrder, Order, OrderPage, Orders, Selection};
use crate::{
    access::{Visitor, header},
    problem::{Problem, Result},
    state::App,
};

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
