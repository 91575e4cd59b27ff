//! Tests of access control. They call every RPC and every console route over TLS. Each call is tried without a token,
//! with invalid tokens, with customers' tokens and with an operator's token.

use std::collections::BTreeSet;

use prost::Message;
use proto::{
    inventory::v1::{inventory_service_client::InventoryServiceClient, *},
    order::v1::{order_service_client::OrderServiceClient, *},
    payment::v1::{payment_service_client::PaymentServiceClient, *},
};
use serde_json::{Value, json};
use testkit::{Issuer, until};
use tonic::{
    Code::{self, FailedPrecondition, NotFound, PermissionDenied, Unauthenticated},
    Request,
    transport::{Certificate, Channel, ClientTlsConfig},
};

use crate::shop::{INVENTORY, ORDERS, PAYMENTS, PUBLISHER, Shop};

/// Returns the six tokens to test with. Their order matches the expected statuses in `ROUTES`: no token, an expired
/// token, a token for another audience, the token of a customer who does not own the test's order, the token of the
/// order's owner, and an operator's token.
fn tokens(issuer: &Issuer) -> [Option<String>; 6] {
    let scope = "brew:operator";
    [
        None,
        Some(json!({"scope": scope, "exp": 1})),
        Some(json!({"scope": scope, "aud": "other"})),
        Some(json!({"sub": "stranger"})),
        Some(json!({})),
        Some(json!({"scope": scope, "sub": "on-call"})),
    ]
    .map(|claims| Some(issuer.token(claims?)))
}

/// Each entry has a service, one of its RPCs, and three expected status codes: for a customer who does not own the
/// order, for the order's owner, and for an operator. A missing, expired or wrong-audience token must get
/// `UNAUTHENTICATED` from every RPC.
const RPCS: [(&str, &str, [Code; 3]); 9] = [
    (ORDERS, "PlaceOrder", [PermissionDenied, Code::Ok, Code::Ok]),
    (ORDERS, "GetOrder", [NotFound, Code::Ok, Code::Ok]),
    (ORDERS, "WatchOrder", [NotFound, Code::Ok, Code::Ok]),
    (ORDERS, "ListOrders", [PermissionDenied, Code::Ok, Code::Ok]),
    // The test's order is already completed, so even its owner and an operator cannot cancel it.
    (ORDERS, "CancelOrder", [NotFound, FailedPrecondition, FailedPrecondition]),
    (INVENTORY, "GetStock", [Code::Ok; 3]),
    (INVENTORY, "ListStock", [Code::Ok; 3]),
    (INVENTORY, "Restock", [PermissionDenied, PermissionDenied, Code::Ok]),
    (PAYMENTS, "GetPayment", [PermissionDenied, PermissionDenied, Code::Ok]),
];

const ROUTES: &[(&str, [u16; 6])] = &[
    ("GET /", [401, 401, 401, 403, 403, 200]),
    ("GET /events", [401, 401, 401, 403, 403, 200]),
    ("GET /shop", [401, 401, 401, 403, 403, 200]),
    ("POST /shop", [401, 401, 401, 403, 403, 303]),
    ("GET /shop/{id}", [401, 401, 401, 403, 403, 200]),
    ("GET /shop/{id}/events", [401, 401, 401, 403, 403, 200]),
    ("GET /browse", [401, 401, 401, 403, 403, 200]),
    ("GET /browse/tail", [401, 401, 401, 403, 403, 200]),
    ("GET /browse/events", [401, 401, 401, 403, 403, 200]),
    ("GET /failures/events", [401, 401, 401, 403, 403, 200]),
    ("POST /actions/confirm", [401, 401, 401, 403, 403, 200]),
    ("POST /actions", [401, 401, 401, 403, 403, 303]),
    ("GET /health", [401, 401, 401, 403, 403, 200]),
    ("GET /health/events", [401, 401, 401, 403, 403, 200]),
    ("POST /health/verify", [401, 401, 401, 403, 403, 303]),
    ("GET /api/v1/events", [401, 401, 401, 403, 403, 200]),
    ("GET /api/v1/failures", [401, 401, 401, 403, 403, 200]),
    ("POST /api/v1/actions", [401, 401, 401, 403, 403, 200]),
    ("GET /find", [401, 401, 401, 403, 403, 200]),
    ("GET /failures", [401, 401, 401, 403, 403, 200]),
    ("POST /failures/consumer", [401, 401, 401, 403, 403, 422]),
    ("POST /failures/outbox", [401, 401, 401, 403, 403, 303]),
    ("GET /metrics", [401, 401, 401, 403, 403, 200]),
    ("GET /timers", [401, 401, 401, 403, 403, 200]),
    ("POST /timers/cancel", [401, 401, 401, 403, 403, 404]),
    ("GET /audit", [401, 401, 401, 403, 403, 200]),
    ("GET /lab", [401, 401, 401, 403, 403, 404]),
    ("POST /lab/{step}", [401, 401, 401, 403, 403, 404]),
    ("GET /api/v1/outboxes", [401, 401, 401, 403, 403, 200]),
    ("GET /api/v1/orders", [401, 401, 401, 403, 200, 200]),
    ("POST /api/v1/orders", [401, 401, 401, 403, 201, 200]),
    ("GET /api/v1/orders/{id}", [401, 401, 401, 404, 200, 200]),
    ("POST /api/v1/orders/{id}/cancel", [401, 401, 401, 404, 409, 409]),
    ("POST /login", [401, 401, 401, 403, 403, 303]),
    ("GET /api/v1/openapi.json", [200; 6]),
    ("GET /login", [200; 6]),
    ("POST /logout", [303; 6]),
    ("GET /assets/{name}", [200; 6]),
    ("GET /readyz", [200; 6]),
];

#[test]
fn access_control_tests_cover_every_rpc_and_every_console_route() {
    let files = prost_types::FileDescriptorSet::decode(proto::DESCRIPTORS).unwrap().file;
    let methods = files.iter().flat_map(|file| &file.service).flat_map(|service| &service.method);
    assert_eq!(methods.clone().count(), RPCS.len());
    assert_eq!(
        methods.map(|method| method.name()).collect::<BTreeSet<_>>(),
        RPCS.map(|(_, name, _)| name).into()
    );
    assert_eq!(
        BTreeSet::from_iter(brew_console::route_names()),
        ROUTES.iter().map(|(route, _)| route.to_string()).collect()
    );
}

#[tokio::test]
async fn every_rpc_and_console_route_admits_only_the_bearer_tokens_that_may_use_it() {
    let (mut shop, issuer) = (Shop::open().await, Issuer::new("key"));
    shop.customers.place("latte", "tok_good").await;
    let order = shop.brew("order place latte --customer owner").await.trim().to_owned();
    shop.await_final_orders().await;
    let (settings, tokens, ca) = (issuer.settings(), tokens(&issuer), issuer.file("cert.pem"));
    let mut settings: Vec<_> = settings.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let pem = std::fs::read(&ca).unwrap();

    // order-service still runs without authentication here, so the console must enforce the access rules itself.
    let (_console, address) = shop.console(&[], &settings).await;
    check_routes(&address, &pem, &order, &tokens).await;
    let trail: Value = serde_json::from_str(&shop.brew("audit --json").await).unwrap();
    assert_eq!([&trail[0]["action"], &trail[0]["by"]], ["pause", "on-call"]);

    for service in [ORDERS, INVENTORY, PAYMENTS] {
        shop.start(service, &settings).await;
    }
    let url = |service| format!("https://{}", shop.addresses[service]);
    for (service, method, expected) in RPCS {
        let channel = connect(&shop.addresses[service], &pem).await;
        for (column, expected) in [[Unauthenticated; 3], expected].concat().into_iter().enumerate() {
            assert_eq!(
                call(&channel, method, &order, tokens[column].as_deref()).await,
                expected,
                "{method}, column {column}"
            );
        }
    }

    let (orders, owner) = (url(ORDERS), tokens[4].as_ref().unwrap());
    assert!(
        !shop.try_brew(&format!("order list --auth-token {owner}")).await.status.success(),
        "without TLS"
    );
    let listed = shop
        .brew(&format!("order list --json --order-service {orders} --ca {ca} --auth-token {owner}"))
        .await;
    let listed: Vec<Value> = serde_json::from_str(&listed).unwrap();
    assert_eq!(listed.iter().map(|order| &order["customer"]).collect::<Vec<_>>(), ["owner"; 3]);

    let operator = tokens[5].as_ref().unwrap();
    shop.brew(&format!("order place latte --order-service {orders} --ca {ca} --auth-token {operator}")).await;

    // order-service now requires a token, so the console must forward the token of each request.
    settings.extend([("BREW_ORDER_SERVICE", &*orders), ("BREW_CA", &ca)]);
    let (_console, address) = shop.console(&[], &settings).await;
    check_routes(&address, &pem, &order, &tokens).await;
}

/// Each entry also names the operator.
#[tokio::test]
async fn audit_trail_has_one_entry_for_each_operator_action() {
    let (mut shop, issuer) = (Shop::open().await, Issuer::new("key"));
    // Without a publisher, the orders stay pending.
    shop.stop(PUBLISHER).await;
    shop.customers.place("latte", "tok_good").await;
    let mut orders = Vec::new();
    for _ in 0..3 {
        orders.push(shop.brew("order place latte --customer owner").await.trim().to_owned());
    }
    let (settings, [.., owner, operator]) = (issuer.settings(), tokens(&issuer));
    let settings: Vec<_> = settings.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let pem = std::fs::read(issuer.file("cert.pem")).unwrap();

    let unauthenticated = format!("order cancel {}", orders[0]);
    until("the restore check", async || shop.try_brew(&unauthenticated).await.status.success().then_some(()))
        .await;
    for service in [ORDERS, INVENTORY] {
        shop.start(service, &settings).await;
    }
    for (service, method, order, token) in [
        (ORDERS, "CancelOrder", &orders[1], &owner),
        (ORDERS, "CancelOrder", &orders[2], &operator),
        (INVENTORY, "Restock", &String::new(), &operator),
    ] {
        let channel = connect(&shop.addresses[service], &pem).await;
        let succeeds =
            async || (call(&channel, method, order, token.as_deref()).await == Code::Ok).then_some(());
        // Make each call twice. The second call changes nothing, so it must not add an entry to the audit trail.
        for _ in 0..2 {
            until(method, &succeeds).await;
        }
    }

    let trail: Vec<Value> = serde_json::from_str(&shop.brew("audit --json").await).unwrap();
    let trail: Vec<_> =
        trail.iter().map(|entry| ["action", "subject", "by"].map(|field| &entry[field])).collect();
    assert_eq!(trail, [["restock", "1 x latte", "on-call"], ["cancel", &orders[2], "on-call"]]);
}

pub(crate) async fn connect(address: &str, ca: &[u8]) -> Channel {
    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca));
    let endpoint = Channel::from_shared(format!("https://{address}")).unwrap().tls_config(tls).unwrap();
    until(address, async || endpoint.connect().await.ok()).await
}

pub(crate) async fn call(channel: &Channel, method: &str, order: &str, token: Option<&str>) -> Code {
    let bearer = |mut request: Request<()>| {
        if let Some(token) = token {
            request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        }
        Ok(request)
    };
    let mut orders = OrderServiceClient::with_interceptor(channel.clone(), bearer);
    let mut stock = InventoryServiceClient::with_interceptor(channel.clone(), bearer);
    let mut payments = PaymentServiceClient::with_interceptor(channel.clone(), bearer);
    let [order_id, customer, sku, idempotency_key] =
        [order, "owner", "latte", "the-key-of-every-rpc"].map(str::to_owned);
    let lines = vec![OrderLine { sku: sku.clone(), quantity: 1 }];
    let error = match method {
        "PlaceOrder" => orders
            .place_order(PlaceOrderRequest { customer, lines, idempotency_key, ..Default::default() })
            .await
            .err(),
        "GetOrder" => orders.get_order(GetOrderRequest { order_id }).await.err(),
        "WatchOrder" => orders.watch_order(WatchOrderRequest { order_id }).await.err(),
        "ListOrders" => orders.list_orders(ListOrdersRequest { customer, ..Default::default() }).await.err(),
        "CancelOrder" => orders.cancel_order(CancelOrderRequest { order_id }).await.err(),
        "GetStock" => stock.get_stock(GetStockRequest { sku }).await.err(),
        "ListStock" => stock.list_stock(ListStockRequest {}).await.err(),
        "Restock" => stock.restock(RestockRequest { sku, quantity: 1, idempotency_key }).await.err(),
        "GetPayment" => payments.get_payment(GetPaymentRequest { order_id }).await.err(),
        _ => unreachable!("no request for {method}"),
    };
    error.map_or(Code::Ok, |status| status.code())
}

async fn check_routes(address: &str, ca: &[u8], order: &str, tokens: &[Option<String>]) {
    let client = reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .tls_certs_only(reqwest::Certificate::from_pem(ca))
        .build()
        .unwrap();
    for (route, expected) in ROUTES {
        let (method, path) = route.split_once(' ').unwrap();
        let path = path.replace("{id}", order).replace("{step}", "place").replace("{name}", "console.js");
        let mut statuses = Vec::new();
        for token in tokens {
            let query = if path.starts_with("/api/v1/orders") { "?customer=owner" } else { "" };
            let mut request =
                client.request(method.parse().unwrap(), format!("https://{address}{path}{query}"));
            if let Some(token) = token {
                request = request.bearer_auth(token);
            }
            let form = match path.as_str() {
                "/shop" => "customer=guest&payment_token=&idempotency_key=the-key-of-the-form&latte=1",
                "/login" => &format!("token={}", token.as_deref().unwrap_or_default()),
                "/actions" | "/actions/confirm" => "row=0+order-service&action=redrive&reason=test",
                _ => "source=order-service&ids=0&action=redrive-one&paused=true&reason=test",
            };
            request = match (method, path.as_str()) {
                ("GET", _) => request,
                (_, "/api/v1/actions") => request.json(&json!({
                    "action": "redrive", "reason": "test",
                    "targets": [{"kind": "row", "source": "order-service", "id": "0"}]
                })),
                (_, "/api/v1/orders") => request
                    .header("idempotency-key", format!("key-for-{address}"))
                    .json(&json!({"customer": "owner", "lines": [{"sku": "latte", "quantity": 1}]})),
                _ => {
                    request.header("content-type", "application/x-www-form-urlencoded").body(form.to_owned())
                }
            };
            statuses.push(request.send().await.unwrap().status().as_u16());
        }
        assert_eq!(statuses, expected, "{route}");
    }
}
