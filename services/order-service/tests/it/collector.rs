//! Orders succeed while the trace collector is unreachable or never responds.

use nix::sys::signal::Signal;
use order_service::migrations;
use proto::order::v1::order_service_client::OrderServiceClient;
use testkit::{Service, until};
use tokio::net::TcpListener;

use crate::{fixture::order, process::PROGRAM};

/// The number of orders to place. Each order has several spans, so the spans overflow the exporter's queue, which holds
/// `QUEUE_SIZE` spans.
const ORDERS: i64 = 120;
const QUEUE_SIZE: &str = "16";

/// The number of concurrent clients.
const CALLERS: i64 = 4;

async fn assert_orders_succeed_with_collector(collector: &str) {
    let database = testkit::database(migrations()).await;
    let address = testkit::free_address();
    let settings = [
        ("BREW__DATABASE__URL", database.url.as_str()),
        ("BREW__GRPC__ADDRESS", &address),
        ("BREW__ORDERS__BACKGROUND", "false"),
        // A `PlaceOrder` call that waited for the collector would exceed this timeout.
        ("BREW__GRPC__TIMEOUT_MS", "5000"),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", collector),
        ("OTEL_BSP_MAX_QUEUE_SIZE", QUEUE_SIZE),
        ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", QUEUE_SIZE),
        ("RUST_LOG", "error"),
    ];
    let service = Service::start(PROGRAM, &[], &settings);
    let address = format!("http://{address}");
    let client =
        until("order-service", async || OrderServiceClient::connect(address.clone()).await.ok()).await;
    let calls = (0..CALLERS).map(|_| {
        let mut client = client.clone();
        tokio::spawn(async move {
            for _ in 0..ORDERS / CALLERS {
                let placed = client.place_order(order(&[("latte", 1)])).await.unwrap();
                assert!(placed.metadata().contains_key("trace-id"), "the call is traced");
            }
        })
    });
    for call in calls.collect::<Vec<_>>() {
        call.await.unwrap();
    }
    assert_eq!(database.number("select count(*) from outbox").await, ORDERS);
    service.signal(Signal::SIGTERM);
    assert!(service.ended().await.success(), "the service exits successfully");
}

#[tokio::test]
async fn unreachable_trace_collector_does_not_block_orders() {
    assert_orders_succeed_with_collector(&format!("http://{}", testkit::free_address())).await;
}

#[tokio::test]
async fn unresponsive_trace_collector_does_not_block_orders() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let unresponsive = format!("http://{}", listener.local_addr().unwrap());
    let accepting = tokio::spawn(async move {
        let mut connections = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            connections.push(stream);
        }
    });
    assert_orders_succeed_with_collector(&unresponsive).await;
    accepting.abort();
}
