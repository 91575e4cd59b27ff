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

    pub(crate) fn post(&self, path: &str) -> RequestBuilder {
        self.client.post(format!("http://{}{path}", self.address)).bearer_auth(TOKEN)
    }

    pub(crate) async fn json(&self, path: &str) -> Value {
        self.get(path).send().await.unwrap().json().await.unwrap()
    }

    pub(crate) async fn page(&self, path: &str) -> String {
        self.get(path).send().await.unwrap().error_for_status().unwrap().text().await.unwrap()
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
    let writes = brew_console::route_names()
        .into_iter()
        .filter_map(|route| Some(route.strip_prefix("POST ")?.to_owned()));
    for path in writes.filter(|path| !["/login", "/logout"].contains(&path.as_str())) {
        let response = read_only.post(&path).send().await.unwrap();
        assert_eq!(response.status(), 403, "{path}");
        assert!(response.text().await.unwrap().contains("the console is read-only"), "{path}");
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
    assert!(page.contains("Backlog: unknown") && !page.contains("peak 0"));
    for path in ["/browse", "/find", "/failures", "/health", "/audit"] {
        let page = console.page(path).await;
        assert!(page.contains("library: unreachable") && !page.contains("There are no"), "{path}: {page}");
        assert!(!page.contains("No outbox row has failed"), "{path}: {page}");
    }
    let for_strangers =
        console.client.get(format!("http://{}/missing", console.address)).send().await.unwrap();
    assert!(!for_strangers.text().await.unwrap().contains("library"));
}

#[tokio::test]
async fn sign_in_returns_to_the_requested_page_but_never_to_another_site() {
    let url = format!("postgres://user@{}/library", free_address());
    let console = Console::start(&url, &free_address(), &[]).await;
    let browser = Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none()).build().unwrap();
    let form = browser.get(format!("http://{}/find?q=a", console.address)).send().await.unwrap();
    assert!(form.text().await.unwrap().contains("action=\"/login?next=%2Ffind%3Fq%3Da\""));
    for (next, expected) in [
        ("%2Ffind%3Fq%3Da", "/find?q=a"),
        ("https://other.test", "/"),
        ("//other.test", "/"),
        ("/%5Cother.test", "/"),
        ("/%09/other.test", "/"),
    ] {
        let request = browser.post(format!("http://{}/login?next={next}", console.address));
        let request = request
            .header("content-type", "application/x-www-form-urlencoded")
            .body(format!("token={TOKEN}"));
        assert_eq!(request.send().await.unwrap().headers()["location"], expected, "{next}");
    }
}
