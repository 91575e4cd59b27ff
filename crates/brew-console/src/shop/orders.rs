//! Calls order-service on behalf of the console's user. This module also checks that a customer accesses only their own
//! orders, because order-service may be running without authentication.

use futures::{Stream, StreamExt};
use operations::shop::{client, money};
use proto::order::v1 as pb;
use secrecy::ExposeSecret;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{
    access::Visitor,
    problem::{Problem, Result, panel},
    state::Console,
};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewOrder {
    /// The customer who places the order. With a customer's bearer token, it defaults to the token's subject.
    #[serde(default)]
    pub(crate) customer: String,
    pub(crate) lines: Vec<Line>,
    /// The token for the payment method. With the simulated provider, `tok_declined` makes the payment fail.
    #[serde(default)]
    pub(crate) payment_token: String,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Line {
    #[schema(example = "latte")]
    pub(crate) sku: String,
    #[schema(minimum = 1, maximum = 1000)]
    pub(crate) quantity: i32,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Order {
    pub(crate) order_id: String,
    pub(crate) customer: String,
    /// The order's status: `pending`, `confirmed`, `completed` or `cancelled`.
    pub(crate) status: String,
    pub(crate) cancel_reason: Option<String>,
    pub(crate) lines: Vec<Line>,
    /// The total price in the currency's minor unit, such as cents.
    total_minor: i64,
    currency: String,
    /// The order's version, which increases with every change to the order.
    version: i64,
}

impl Order {
    fn from_proto(order: Option<pb::Order>) -> Result<Self> {
        let order = order.ok_or_else(|| tonic::Status::internal("the response has no order"))?;
        let line = |line: pb::PricedLine| Line { sku: line.sku, quantity: line.quantity };
        Ok(Self {
            status: client::status_name(order.status()),
            order_id: order.order_id,
            customer: order.customer,
            cancel_reason: Some(order.cancel_reason).filter(|reason| !reason.is_empty()),
            lines: order.lines.into_iter().map(line).collect(),
            total_minor: order.total_minor,
            currency: order.currency,
            version: order.version,
        })
    }

    pub(crate) fn total(&self) -> String {
        money::format(self.total_minor, &self.currency)
    }

    pub(crate) fn is_final(&self) -> bool {
        matches!(self.status.as_str(), "completed" | "cancelled")
    }
}

#[derive(Default, Deserialize, IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct Selection {
    /// List only this customer's orders. By default, an operator gets all orders and a customer gets their own.
    customer: String,
    /// The number of orders per page, at most 100. The default is 20.
    page_size: i32,
    /// The `next_page_token` of the previous page.
    page_token: String,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct OrderPage {
    pub(crate) orders: Vec<Order>,
    /// The `page_token` with which to request the next page. It is empty on the last page.
    next_page_token: String,
}

pub(crate) struct Placed {
    pub(crate) order: Order,
    pub(crate) replayed: bool,
    pub(crate) trace_id: Option<String>,
}

pub(crate) struct Orders {
    client: client::Orders,
    caller: auth::Caller,
}

impl Orders {
    pub(crate) async fn connect(console: &Console, visitor: &Visitor) -> Result<Self> {
        if !console.options.databases().is_shop() {
            return Err(Problem::not_found("this console is not connected to the coffee shop"));
        }
        let mut server = console.options.order_service.clone();
        if let Some(jwt) = &visitor.jwt {
            server = server.with_token(jwt.expose_secret())?;
        }
        Ok(Self { client: panel("order-service", server.orders()).await?, caller: visitor.caller.clone() })
    }

    pub(crate) async fn place(&mut self, new: NewOrder, idempotency_key: String) -> Result<Placed> {
        let lines = new.lines.into_iter().map(|Line { sku, quantity }| pb::OrderLine { sku, quantity });
        let customer = self.caller.customer(new.customer)?;
        let request =
            pb::PlaceOrderRequest::new(customer, lines.collect(), idempotency_key, new.payment_token);
        let response = self.client.place_order(request).await?;
        let (trace_id, placed) = (client::trace_id(&response), response.into_inner());
        Ok(Placed { order: Order::from_proto(placed.order)?, replayed: placed.replayed, trace_id })
    }

    pub(crate) async fn get(&mut self, order_id: String) -> Result<Order> {
        let found = match self.client.get_order(pb::GetOrderRequest { order_id }).await {
            Err(status) if status.code() == tonic::Code::NotFound => None,
            response => Some(Order::from_proto(response?.into_inner().order)?),
        };
        found
            .filter(|order| self.caller.acts_for(&order.customer))
            .ok_or_else(|| Problem::not_found("there is no such order"))
    }

    pub(crate) async fn list(&mut self, selection: Selection) -> Result<OrderPage> {
        let Selection { customer, page_size, page_token } = selection;
        let request =
            pb::ListOrdersRequest { customer: self.caller.customer(customer)?, page_size, page_token };
        let page = self.client.list_orders(request).await?.into_inner();
        let orders = page.orders.into_iter().map(Some).map(Order::from_proto).collect::<Result<_>>()?;
        Ok(OrderPage { orders, next_page_token: page.next_page_token })
    }

    pub(crate) async fn cancel(&mut self, order_id: String) -> Result<Order> {
        let order_id = self.get(order_id).await?.order_id;
        Order::from_proto(
            self.client.cancel_order(pb::CancelOrderRequest { order_id }).await?.into_inner().order,
        )
    }

    pub(crate) async fn watch(mut self, order_id: String) -> Result<impl Stream<Item = Result<Order>>> {
        let order_id = self.get(order_id).await?.order_id;
        let changes = self.client.watch_order(pb::WatchOrderRequest { order_id }).await?.into_inner();
        Ok(changes.map(|change| Order::from_proto(change?.order)))
    }
}
