//! The Shop pages, on which an operator places an order and watches its status.

use std::collections::BTreeMap;

use askama::Template;
use axum::{
    Extension, Form,
    extract::{Path, Query},
    response::{Redirect, Response},
};
use futures::TryStreamExt;
use serde::Deserialize;
use uuid::Uuid;

use super::orders::{Line, NewOrder, Order, OrderPage, Orders, Selection};
use crate::{
    access::Visitor,
    pages::{Frame, Rendered, encoded, html, live},
    problem::{Problem, Result, panel},
    state::App,
};

#[derive(Template)]
#[template(path = "shop.html")]
struct Page {
    frame: Frame,
    menu: Result<Vec<MenuItem>>,
    recent: Result<OrderPage>,
    /// The browser sends this key back in a hidden form field, so that submitting the form twice places only one order.
    idempotency_key: Uuid,
}

struct MenuItem {
    sku: String,
    name: String,
    price: String,
}

pub(crate) async fn page(console: App, visitor: Extension<Visitor>) -> Rendered {
    let recent = async {
        panel("order-service", Orders::connect(&console, &visitor).await?.list(Selection::default())).await
    };
    let (menu, recent) = tokio::join!(panel("the menu", menu(&console)), recent);
    html(Page { frame: Frame::new(&console, "Shop"), menu, recent, idempotency_key: Uuid::new_v4() })
}

async fn menu(console: &App) -> Result<Vec<MenuItem>> {
    let client = console.options.databases().select(Some("order-service"), "the database")?.open().await?;
    let rows = client
        .query_typed("select sku, name, price_minor, currency from menu order by price_minor limit 100", &[])
        .await?;
    let item = |row: &tokio_postgres::Row| {
        let price = operations::shop::money::format(row.try_get("price_minor")?, row.try_get("currency")?);
        Ok(MenuItem { sku: row.try_get("sku")?, name: row.try_get("name")?, price })
    };
    rows.iter().map(item).collect()
}

#[derive(Deserialize)]
pub(crate) struct OrderForm {
    customer: String,
    payment_token: String,
    idempotency_key: String,
    /// The remaining form fields, which map each SKU to its quantity.
    #[serde(flatten)]
    quantities: BTreeMap<String, String>,
}

pub(crate) async fn place(
    console: App,
    visitor: Extension<Visitor>,
    Form(form): Form<OrderForm>,
) -> Result<Redirect> {
    let mut lines = Vec::new();
    for (sku, text) in form.quantities.into_iter().filter(|(_, text)| !text.is_empty() && text != "0") {
        let quantity = text
            .parse()
            .map_err(|_| Problem::invalid(format!("{sku}: the quantity must be a whole number")))?;
        lines.push(Line { sku, quantity });
    }
    if lines.is_empty() {
        return Err(Problem::invalid("choose at least one item"));
    }
    let new = NewOrder { customer: form.customer, lines, payment_token: form.payment_token };
    let placed = Orders::connect(&console, &visitor).await?.place(new, form.idempotency_key).await?;
    let trace = placed.trace_id.map(|id| format!("?trace={}", encoded(&id))).unwrap_or_default();
    Ok(Redirect::to(&format!("/shop/{}{trace}", encoded(&placed.order.order_id))))
}

#[derive(Template)]
#[template(path = "order.html")]
struct Details {
    frame: Frame,
    order: Order,
    trace_link: Option<String>,
}

#[derive(Template)]
#[template(path = "order_live.html")]
struct Status {
    order: Order,
}

#[derive(Deserialize)]
pub(crate) struct KnownTrace {
    trace: Option<String>,
}

pub(crate) async fn order(
    console: App,
    visitor: Extension<Visitor>,
    Path(id): Path<String>,
    known: Query<KnownTrace>,
) -> Rendered {
    let (order, jaeger) =
        (Orders::connect(&console, &visitor).await?.get(id).await?, &console.options.jaeger);
    let tags = encoded(&format!(r#"{{"brew.order.id":"{}"}}"#, order.order_id));
    let trace_link = match &known.trace {
        Some(id) => format!("{jaeger}/trace/{}", encoded(id)),
        None => format!("{jaeger}/search?service=order-service&lookback=2d&tags={tags}"),
    };
    let trace_link = (!jaeger.is_empty()).then_some(trace_link);
    html(Details { frame: Frame::new(&console, "Shop"), order, trace_link })
}

pub(crate) async fn events(
    console: App,
    visitor: Extension<Visitor>,
    Path(id): Path<String>,
) -> Result<Response> {
    let changes = Orders::connect(&console, &visitor).await?.watch(id).await?;
    live(&console, changes.map_ok(|order| Status { order }))
}
