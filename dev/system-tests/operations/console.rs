//! Tests of how the console authenticates and validates HTTP requests. They use their own outbox instead of the shop's.
//! `make test-console` covers the web pages.

use reqwest::{Client, RequestBuilder};
use serde_json::Value;
use testkit::{Service, free_address, run_to_end, until};

use crate::shop::BREW;

const TOKEN: &str = "a-token-for-this-test";

pub(crate) struct Console {
    _process: Service,
    address: String,
    client: Client,
}

impl Console {
    pub(crate) async fn start(url: &str, brokers: &str, flags: &[&str]) -> Self {
        let address = free_address();
        let arguments = [&["console", "--listen", &address, "--url", url], flags].concat();
        let _process =
            Service::start(BREW, &arguments, &[("BREW_CONSOLE_TOKEN", TOKEN), ("KAFKA_BROKERS", brokers)]);
        until("the console", async || tokio::net::TcpStream::connect(&address).await.ok()).await;
        Self { _process, address, client: Client::builder().no_proxy().build().unwrap() }
    }

    pub(crate) fn get(&self, path: &str) -> RequestBuilder {
        self.client.get(format!("http://{}{path}", self.address)).bearer_auth(TOKEN)
    }

    fn pause(&self, source: &str, reason: &str) -> RequestBuilder {
        self.client
            .post(format!("http://{}/failures/outbox", self.address))
            .header("cookie", format!("brew_console={TOKEN}"))
            .header("content-type", "application/x-www-form-urlencoded")
            .body(format!("source={source}&paused=true&reason={reason}"))
    }
}

/// The test tries a missing token, an empty token and one that is too short.
#[tokio::test]
async fn console_refuses_to_start_without_a_valid_token() {
    for settings in [&[][..], &[("BREW_CONSOLE_TOKEN", "")], &[("BREW_CONSOLE_TOKEN", "short")]] {
        let output = run_to_end(BREW, &["console", "--listen", "127.0.0.1:0"], settings).await;
        assert!(!output.status.success());
        assert!(String::from_utf8_lossy(&output.stderr).contains("BREW_CONSOLE_TOKEN"));
    }
}

#[tokio::test]
async fn console_refuses_unauthorized_or_invalid_requests_without_changing_the_outbox() {
    let (database, brokers) =
        (testkit::database(outbox::migrations("library")).await, testkit::kafka().brokers);
    let name = database.url.rsplit('/').next().unwrap();
    let console = Console::start(&database.url, &brokers, &["--allowed-host", "brew.test"]).await;
    let read_only = Console::start(&database.url, &brokers, &["--read-only"]).await;
    let pause = || console.pause(name, "test");
    for (case, request, expected) in [
        ("wrong token", pause().bearer_auth("another-long-token"), 401),
        ("unknown host", console.get("/").header("host", "other.test"), 403),
        ("allowed host", console.get("/").header("host", "brew.test:443"), 200),
        ("other origin", pause().header("origin", "http://127.0.0.1:1"), 403),
        ("hidden origin", pause().header("origin", "null"), 403),
        ("sibling site", pause().header("sec-fetch-site", "same-site"), 403),
        ("no reason", console.pause(name, "+"), 400),
        ("large body", console.pause(name, &"x".repeat(65_536)), 413),
        ("read-only write", read_only.pause(name, "test"), 403),
        ("read-only page", read_only.get("/failures"), 200),
        ("no shop", console.get("/api/v1/orders"), 404),
    ] {
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), expected, "{case}");
        assert!(response.headers()["content-security-policy"].as_bytes().starts_with(b"default-src 'none'"));
    }
    assert_eq!(database.number("select count(*) from outbox_decisions").await, 0);

    pause().header("origin", format!("http://{}", console.address)).send().await.unwrap();
    let outboxes: Value = console.get("/api/v1/outboxes").send().await.unwrap().json().await.unwrap();
    assert_eq!(outboxes[0]["status"]["paused"], true);

    let document: Value = console.get("/api/v1/openapi.json").send().await.unwrap().json().await.unwrap();
    for route in brew_console::route_names()
        .iter()
        .filter(|route| route.contains("/api/") && !route.ends_with(".json"))
    {
        let (method, path) = route.split_once(' ').unwrap();
        assert!(document["paths"][path][method.to_lowercase()].is_object(), "{route} is not documented");
    }
}

#[tokio::test]
async fn console_home_page_reports_that_postgres_and_kafka_are_unreachable() {
    let url = format!("postgres://user:Secret9@{}/library", free_address());
    let console = Console::start(&url, &free_address(), &[]).await;
    let page = console.get("/").send().await.unwrap().error_for_status().unwrap().text().await.unwrap();
    assert!(
        page.contains("Cannot read Postgres") && page.contains("Cannot read the consumer groups in Kafka")
    );
    assert!(!page.contains("Secret9"));
}
