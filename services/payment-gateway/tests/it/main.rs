//! Tests payment-gateway through its HTTP API, on a real Postgres.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test that cannot go on fails")]

use std::time::Duration;

use payment_gateway::{migrations, serve, settings};
use serde_json::{Value, json};
use testkit::TestDatabase;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

struct Gateway {
    database: TestDatabase,
    url: String,
    client: reqwest::Client,
}

impl Gateway {
    async fn open() -> Self {
        let database = testkit::database(migrations()).await;
        let mut settings = settings::load(None).unwrap();
        settings.database = database.options();
        settings.admin.address = "127.0.0.1:0".parse().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(serve(settings, listener, CancellationToken::new()));
        Self { database, url, client: reqwest::Client::new() }
    }

    /// Posts `operation` with the idempotency key `key`. Returns the response's status and body.
    async fn post(&self, operation: &str, key: &str, body: &Value) -> (u16, Value) {
        let url = format!("{}/v1/{operation}", self.url);
        let request = self.client.post(url).header("Idempotency-Key", key).json(body);
        let answer = request.send().await.unwrap();
        (answer.status().as_u16(), answer.json().await.unwrap())
    }

    async fn ledger_entries(&self) -> i64 {
        self.database.number("select count(*) from ledger").await
    }
}

fn authorize_body(token: &str) -> Value {
    json!({"reference": "order-1", "amount_minor": 500, "currency": "EUR", "token": token})
}

fn with_id(id: &Value) -> Value {
    json!({"reference": "order-1", "amount_minor": 500, "currency": "EUR", "authorization_id": id})
}

#[tokio::test]
async fn request_repeated_with_the_same_key_gets_the_same_response_and_takes_effect_once() {
    let gateway = Gateway::open().await;
    let first = gateway.post("authorize", "k1", &authorize_body("")).await;
    assert_eq!(first.0, 201);
    assert_eq!(gateway.post("authorize", "k1", &authorize_body("")).await, first);
    let mut other = authorize_body("");
    other["amount_minor"] = json!(501);
    assert_eq!(gateway.post("authorize", "k1", &other).await.0, 422);
    assert_eq!(gateway.ledger_entries().await, 1);

    let id = &first.1["authorization_id"];
    assert_eq!(gateway.post("capture", "k2", &with_id(id)).await.0, 200);
    assert_eq!(gateway.post("capture", "k3", &with_id(id)).await.0, 409, "already captured");
    assert_eq!(gateway.post("refund", "k4", &with_id(id)).await.0, 200);
    assert_eq!(gateway.ledger_entries().await, 3);
}

#[tokio::test]
async fn fault_selected_by_the_payment_token_occurs_once_and_the_retry_succeeds() {
    let gateway = Gateway::open().await;
    // Each case has a payment token, the first response's status (`None` for a timeout), and the number of ledger
    // entries that the first attempt adds.
    let cases = [
        ("tok_500_before_once", Some(500), 0),
        ("tok_500_after_once", Some(500), 1),
        ("tok_429_once", Some(429), 0),
        ("tok_timeout_once", None, 1),
        ("tok_hang_once", None, 0),
    ];
    let mut ledger_entries = 0;
    for (token, status, effects) in cases {
        let body = authorize_body(token);
        let first = gateway.post("authorize", token, &body);
        match status {
            Some(status) => assert_eq!(first.await.0, status, "{token}"),
            None => assert!(tokio::time::timeout(Duration::from_secs(2), first).await.is_err(), "{token}"),
        }
        assert_eq!(gateway.ledger_entries().await, ledger_entries + effects, "{token}");
        let again = gateway.post("authorize", token, &authorize_body(token)).await;
        assert_eq!(again.0, 201, "{token}");
        ledger_entries += 1;
        assert_eq!(gateway.ledger_entries().await, ledger_entries, "{token}");
    }
}

#[tokio::test]
async fn declined_and_invalid_requests_get_a_4xx_status_and_add_no_ledger_entry() {
    let gateway = Gateway::open().await;
    assert_eq!(gateway.post("authorize", "a", &authorize_body("tok_declined")).await.0, 402);
    let mut amount = authorize_body("");
    amount["amount_minor"] = json!(1066);
    assert_eq!(gateway.post("authorize", "b", &amount).await.0, 402);
    amount["amount_minor"] = json!(-5);
    assert_eq!(gateway.post("authorize", "c", &amount).await.0, 400);
    assert_eq!(gateway.post("authorize", "", &authorize_body("")).await.0, 400);
    assert_eq!(gateway.post("steal", "d", &authorize_body("")).await.0, 404);
    let unknown_id = json!("01890a5d-ac96-774b-bcce-b302099a8057");
    assert_eq!(gateway.post("capture", "e", &with_id(&unknown_id)).await.0, 404);
    assert_eq!(gateway.ledger_entries().await, 0);
}

#[tokio::test]
async fn lookup_by_order_reference_returns_the_authorizations_of_that_order() {
    let gateway = Gateway::open().await;
    gateway.post("authorize", "k1", &authorize_body("")).await;
    let url = format!("{}/v1/references/order-1", gateway.url);
    let found: Value = gateway.client.get(url).send().await.unwrap().json().await.unwrap();
    assert_eq!(found["authorizations"][0]["status"], "authorized");
    let url = format!("{}/v1/references/order-2", gateway.url);
    let found: Value = gateway.client.get(url).send().await.unwrap().json().await.unwrap();
    assert_eq!(found["authorizations"], json!([]));
}

#[tokio::test]
async fn gateway_reports_ready_only_while_its_database_is_reachable() {
    let database = testkit::database(migrations()).await;
    let http = testkit::free_address();
    let program = env!("CARGO_BIN_EXE_payment-gateway");
    testkit::assert_readiness_follows_database(program, &database, &[("BREW__HTTP__ADDRESS", &http)]).await;
}

/// The token `tok_delay_200` makes each request pause between reading the authorization and storing the response. All
/// three requests therefore read the authorization before any of them changes it.
#[tokio::test]
async fn only_one_operation_succeeds_when_a_capture_races_with_a_void() {
    let gateway = Gateway::open().await;
    let (_, authorized) = gateway.post("authorize", "k", &authorize_body("tok_delay_200")).await;
    let body = with_id(&authorized["authorization_id"]);
    let (capture, retry, void) = tokio::join!(
        gateway.post("capture", "a", &body),
        gateway.post("capture", "a", &body),
        gateway.post("void", "b", &body)
    );
    assert_eq!(capture, retry);
    assert!(matches!((capture.0, void.0), (200, 409) | (409, 200)), "{capture:?} {void:?}");
    assert_eq!(gateway.ledger_entries().await, 2);
}
