//! Placing, getting, listing and watching orders, and the gRPC health and reflection services.

use events::{Event, topic};
use proto::order::v1::{GetOrderRequest, ListOrdersRequest, OrderStatus, WatchOrderRequest};
use tokio_stream::StreamExt;
use tonic::Code;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tonic_reflection::pb::v1::{
    ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
    server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
};

use crate::fixture::{Shop, order};

#[tokio::test]
async fn placed_order_is_stored_with_its_lines_and_its_outbox_event() {
    let shop = Shop::open().await;
    let placed = shop.place(order(&[("latte", 2), ("croissant", 1)])).await.unwrap();
    let order = placed.order.unwrap();
    assert_eq!((order.order_id.as_str(), order.version, placed.replayed), ("order-1", 1, false));
    assert_eq!((order.total_minor, order.currency.as_str()), (2 * 420 + 280, "EUR"));
    assert_eq!(order.status(), OrderStatus::Pending);
    assert_eq!(shop.rows().await, (1, 2, 1));

    let row = shop
        .database
        .client()
        .await
        .query_one("select aggregate_id, topic, event_type, source, payload::text from outbox", &[])
        .await
        .unwrap();
    let texts: Vec<&str> = (0..4).map(|column| row.get(column)).collect();
    assert_eq!(texts, ["order-1", topic::ORDERS, "order.created", "order-service"]);
    let Event::OrderCreated(event) = serde_json::from_str(row.get(4)).unwrap() else {
        panic!("unexpected event type");
    };
    assert_eq!((event.order_id.to_string(), event.version, event.total_minor), (order.order_id, 1, 1120));
    assert_eq!(event.customer.as_deref(), Some("ada"));
}

/// `ListOrders` returns the newest orders first.
#[tokio::test]
async fn orders_can_be_fetched_by_id_or_listed_in_pages() {
    let mut shop = Shop::open().await;
    for quantity in 1..=5 {
        shop.place(order(&[("latte", quantity)])).await.unwrap();
    }
    let found = shop.client.get_order(GetOrderRequest { order_id: "order-3".to_owned() }).await.unwrap();
    assert_eq!(found.into_inner().order.unwrap().lines[0].quantity, 3);
    let missing = shop.client.get_order(GetOrderRequest { order_id: "order-6".to_owned() }).await;
    assert_eq!(missing.unwrap_err().code(), Code::NotFound);

    let mut seen = Vec::new();
    let mut page_token = String::new();
    loop {
        let request = ListOrdersRequest { customer: "ada".to_owned(), page_size: 2, page_token };
        let page = shop.client.list_orders(request).await.unwrap().into_inner();
        seen.extend(page.orders.into_iter().map(|order| order.order_id));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }
    assert_eq!(seen, ["order-5", "order-4", "order-3", "order-2", "order-1"]);
    let other_customer = ListOrdersRequest { customer: "bob".to_owned(), ..Default::default() };
    assert!(shop.client.list_orders(other_customer).await.unwrap().into_inner().orders.is_empty());
}

#[tokio::test]
async fn watch_order_rpc_streams_the_current_order_and_then_each_new_version() {
    let mut shop = Shop::open().await;
    shop.place(order(&[("latte", 1)])).await.unwrap();
    let watch = WatchOrderRequest { order_id: "order-1".to_owned() };
    let mut changes = shop.client.watch_order(watch).await.unwrap().into_inner();
    let version = |change: Option<Result<proto::order::v1::WatchOrderResponse, _>>| {
        change.map(|change: Result<_, tonic::Status>| change.unwrap().order.unwrap().version)
    };
    assert_eq!(version(changes.next().await), Some(1));
    shop.database.client().await.batch_execute("update orders set version = 2").await.unwrap();
    assert_eq!(version(changes.next().await), Some(2));

    // Shutdown ends the stream with an error status, and does not wait for the client.
    shop.shutdown.cancel();
    assert_eq!(changes.next().await.unwrap().unwrap_err().code(), Code::Unavailable);
    drop((changes, shop.client, shop.channel));
    shop.running.await.unwrap().unwrap();
}

#[tokio::test]
async fn grpc_health_and_reflection_services_both_report_the_order_service() {
    let shop = Shop::open().await;
    let check = HealthCheckRequest { service: "brew.order.v1.OrderService".to_owned() };
    let health = HealthClient::new(shop.channel.clone()).check(check).await.unwrap();
    assert_eq!(health.into_inner().status, 1);

    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut answers = ServerReflectionClient::new(shop.channel.clone())
        .server_reflection_info(tokio_stream::once(request))
        .await
        .unwrap()
        .into_inner();
    let answer = answers.next().await.unwrap().unwrap().message_response.unwrap();
    let MessageResponse::ListServicesResponse(list) = answer else { panic!("unexpected response") };
    let names = Vec::from_iter(list.service.iter().map(|service| service.name.as_str()));
    assert_eq!(
        names,
        ["brew.order.v1.OrderService", "grpc.health.v1.Health", "grpc.reflection.v1.ServerReflection"]
    );
}

#[tokio::test]
async fn shutdown_completes_while_a_grpc_health_watch_stream_is_open() {
    let shop = Shop::open().await;
    let check = HealthCheckRequest { service: String::new() };
    let mut health = HealthClient::new(shop.channel.clone()).watch(check).await.unwrap().into_inner();
    assert_eq!(health.next().await.unwrap().unwrap().status, 1);
    shop.shutdown.cancel();
    assert!(health.next().await.is_none());
    shop.running.await.unwrap().unwrap();
}

#[tokio::test]
async fn watch_order_rpc_is_rejected_while_too_many_streams_are_open() {
    let mut shop = Shop::open_with(|settings| settings.grpc.max_watches = 1).await;
    shop.place(order(&[("latte", 1)])).await.unwrap();
    let watch = || WatchOrderRequest { order_id: "order-1".to_owned() };
    let mut first = shop.client.watch_order(watch()).await.unwrap().into_inner();
    assert!(first.next().await.unwrap().is_ok());
    assert_eq!(shop.client.watch_order(watch()).await.unwrap_err().code(), Code::ResourceExhausted);
    drop(first);
    let mut again = shop.client.clone();
    testkit::until("another watch to be accepted", async || again.watch_order(watch()).await.ok()).await;
}

#[tokio::test]
async fn grpc_reflection_also_serves_the_v1alpha_protocol() {
    use tonic_reflection::pb::v1alpha::{
        ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
        server_reflection_request::MessageRequest,
    };
    let shop = Shop::open().await;
    let message_request = Some(MessageRequest::ListServices(String::new()));
    let request = tokio_stream::once(ServerReflectionRequest { host: String::new(), message_request });
    let answers =
        ServerReflectionClient::new(shop.channel.clone()).server_reflection_info(request).await.unwrap();
    assert!(format!("{:?}", answers.into_inner().next().await).contains("brew.order.v1.OrderService"));
}
