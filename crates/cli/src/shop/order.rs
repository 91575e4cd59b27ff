//! `brewctl order`, a command-line client of order-service.

use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use operations::shop::client::{Orders, status_name, status_text, trace_id};
use proto::order::v1::{
    CancelOrderRequest, GetOrderRequest, ListOrdersRequest, Order, OrderLine, PlaceOrderRequest,
    WatchOrderRequest,
};
use serde_json::{Value as Json, json};
use telemetry::output::{line, note, table};
use tonic::Code;

#[derive(Args)]
pub(crate) struct OrderArgs {
    /// URL of order-service.
    #[arg(long, env = "BREW_ORDER_SERVICE", default_value = "http://127.0.0.1:50051", global = true)]
    order_service: String,
    #[command(flatten)]
    login: operations::shop::login::Login,
    /// Print JSON, for scripts. `watch` prints one document per line.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Place an order and print its id. If the request is traced, also print a link to the trace.
    ///
    /// Example: brewctl order place latte=2 croissant=1
    Place {
        /// Items to order, as SKU=QUANTITY. The quantity defaults to 1.
        #[arg(required = true)]
        lines: Vec<String>,
        /// The customer's name. The default is `me`, or the subject of a customer's bearer token.
        #[arg(long)]
        customer: Option<String>,
        /// The payment token. Tokens such as tok_declined and tok_timeout_once simulate failures.
        #[arg(long, default_value = "tok_good")]
        token: String,
        /// The idempotency key. Repeating a request with the same key returns the same order. Random by default.
        #[arg(long)]
        key: Option<String>,
        /// URL of the Jaeger UI and query API.
        #[arg(long, env = "JAEGER_URL", default_value = "http://127.0.0.1:16686", value_name = "URL")]
        jaeger: String,
        /// Base URL for printed links, if the browser reaches Jaeger at a different address than --jaeger.
        #[arg(long, env = "JAEGER_LINK", value_name = "PAGE")]
        jaeger_link: Option<String>,
    },
    /// Show an order.
    Get {
        /// The order id, for example order-42.
        order_id: String,
    },
    /// Print each change to an order until it is completed or cancelled.
    Watch {
        /// The order id, for example order-42.
        order_id: String,
    },
    /// List orders, newest first.
    List {
        /// List only this customer's orders.
        #[arg(long, default_value = "")]
        customer: String,
        /// Number of orders to list, at most 100.
        #[arg(long, default_value_t = 20)]
        count: i32,
    },
    /// Cancel an order that is not completed.
    Cancel {
        /// The order id, for example order-42.
        order_id: String,
    },
}

pub(crate) async fn run(args: OrderArgs) -> anyhow::Result<ExitCode> {
    // Exports a span for each call if OTEL_EXPORTER_OTLP_ENDPOINT is set.
    let traces = telemetry::init_traces("brew")?;
    let result = call(args).await;
    tokio::task::spawn_blocking(|| traces.finish()).await?;
    result.map(|()| ExitCode::SUCCESS)
}

async fn call(args: OrderArgs) -> anyhow::Result<()> {
    let mut client = args.login.server(&args.order_service)?.orders().await.with_context(|| {
        format!("cannot connect to order-service at {} (--order-service)", args.order_service)
    })?;
    match args.command {
        Command::Place { lines, customer, token, key, jaeger, jaeger_link } => {
            let is_implied = customer.is_none() && args.login.has_token();
            let customer = customer.unwrap_or_else(|| if is_implied { "" } else { "me" }.to_owned());
            let idempotency_key = key.unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
            let lines = lines.iter().map(|text| order_line(text)).collect::<anyhow::Result<_>>()?;
            let request = PlaceOrderRequest::new(customer, lines, idempotency_key, token);
            let placed = match client.place_order(request.clone()).await {
                // The first request left `customer` empty, so that order-service would take it from the bearer token.
                // If the token belongs to an operator, it names no customer, and order-service rejects the request.
                // Retry with the default customer, `me`.
                //
                // If the retry fails with `PermissionDenied`, the token belongs to a customer. The empty `customer` was
                // therefore valid, and the first request failed on another field. Report the first error in that case.
                Err(first) if is_implied && first.code() == Code::InvalidArgument => {
                    let request = PlaceOrderRequest { customer: "me".to_owned(), ..request };
                    let retried = client.place_order(request).await;
                    retried.map_err(|next| if next.code() == Code::PermissionDenied { first } else { next })
                }
                response => response,
            }
            .map_err(rpc_error)?;
            let trace = trace_id(&placed);
            let order = placed.into_inner().order.context("the response has no order")?;
            line(if args.json { format!("{:#}", as_json(&order)) } else { order.order_id });
            if let Some(id) = trace {
                let base = jaeger_link.filter(|link| !link.is_empty()).unwrap_or(jaeger);
                note(format_args!("trace: {}/trace/{id}", base.trim_end_matches('/')));
            }
        }
        Command::Get { order_id } => {
            let found = client.get_order(GetOrderRequest { order_id }).await.map_err(rpc_error)?.into_inner();
            show_one(&found.order.context("the response has no order")?, args.json);
        }
        Command::Watch { order_id } => watch(&mut client, order_id, args.json).await?,
        Command::List { customer, count } => {
            let request = ListOrdersRequest { customer, page_size: count, page_token: String::new() };
            let orders = client.list_orders(request).await.map_err(rpc_error)?.into_inner().orders;
            if args.json {
                line(format_args!("{:#}", orders.iter().map(as_json).collect::<Json>()));
            } else {
                show(&orders);
            }
        }
        Command::Cancel { order_id } => {
            let request = CancelOrderRequest { order_id };
            let cancelled = client.cancel_order(request).await.map_err(rpc_error)?.into_inner();
            show_one(&cancelled.order.context("the response has no order")?, args.json);
        }
    }
    Ok(())
}

async fn watch(client: &mut Orders, order_id: String, json: bool) -> anyhow::Result<()> {
    let mut changes =
        client.watch_order(WatchOrderRequest { order_id }).await.map_err(rpc_error)?.into_inner();
    while let Some(change) = changes.message().await.map_err(rpc_error)? {
        let order = change.order.context("the update has no order")?;
        if json {
            line(as_json(&order));
        } else {
            line(format_args!("{} version {:>2}: {}", order.order_id, order.version, status(&order)));
        }
    }
    Ok(())
}

/// Parses `latte=2`, or `latte` for a quantity of 1.
fn order_line(text: &str) -> anyhow::Result<OrderLine> {
    let (sku, quantity) = text.split_once('=').unwrap_or((text, "1"));
    let Ok(quantity) = quantity.parse() else {
        bail!("invalid order line `{text}`; use SKU=QUANTITY, for example latte=2");
    };
    Ok(OrderLine { sku: sku.to_owned(), quantity })
}

/// Converts a gRPC status to an error that shows its message and code, but not its metadata.
fn rpc_error(status: tonic::Status) -> anyhow::Error {
    anyhow::anyhow!("{} ({:?})", status.message(), status.code())
}

fn status(order: &Order) -> String {
    status_text(order.status(), &order.cancel_reason)
}

fn as_json(order: &Order) -> Json {
    let lines: Vec<Json> = order
        .lines
        .iter()
        .map(|line| json!({"sku": line.sku, "quantity": line.quantity, "unit_price_minor": line.unit_price_minor}))
        .collect();
    json!({
        "order_id": order.order_id, "customer": order.customer, "status": status_name(order.status()),
        "cancel_reason": (!order.cancel_reason.is_empty()).then_some(&order.cancel_reason),
        "lines": lines, "total_minor": order.total_minor, "currency": order.currency, "version": order.version,
    })
}

fn show_one(order: &Order, json: bool) {
    if json {
        line(format_args!("{:#}", as_json(order)));
    } else {
        show(std::slice::from_ref(order));
    }
}

fn show(orders: &[Order]) {
    let mut table = table();
    table.set_header(["order", "status", "lines", "total"]);
    for order in orders {
        let lines: Vec<String> =
            order.lines.iter().map(|line| format!("{} x {}", line.quantity, line.sku)).collect();
        let total = operations::shop::money::format(order.total_minor, &order.currency);
        table.add_row([order.order_id.clone(), status(order), lines.join(", "), total]);
    }
    line(table);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The quantity defaults to 1. A quantity that is not a number is rejected.
    #[test]
    fn order_line_is_parsed_as_a_sku_with_an_optional_quantity() {
        let read = |text| order_line(text).map(|line| (line.sku, line.quantity));
        assert_eq!(read("latte").unwrap(), ("latte".to_owned(), 1));
        assert_eq!(read("latte=12").unwrap(), ("latte".to_owned(), 12));
        assert!(read("latte=two").unwrap_err().to_string().contains("SKU=QUANTITY"));
    }
}
