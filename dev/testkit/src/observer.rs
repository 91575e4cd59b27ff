//! Collects everything that a program shows to monitoring, so that a test can search it for a user's data.

use std::sync::{Arc, Mutex};

use axum::{Router, body::Bytes, routing::post};
use nix::sys::signal::Signal;
use tempfile::NamedTempFile;
use tokio::net::TcpListener;

use crate::{Service, free_address, http_get, until};

/// Stands for personal data in a payload, a header or a handler's answer.
pub const MARKER: &str = "ann@example.com";

/// The log, the spans and the admin port of one program.
pub struct Observer {
    /// The address at which the program must serve `/metrics` and `/readyz`.
    pub admin: String,
    collector: String,
    log: NamedTempFile,
    /// The bodies of all OTLP requests. Protobuf stores a string as plain UTF-8.
    spans: Arc<Mutex<Vec<u8>>>,
}

impl Observer {
    /// Starts a trace collector.
    ///
    /// # Panics
    /// Panics if no port is free.
    pub async fn new() -> Self {
        let spans: Arc<Mutex<Vec<u8>>> = Arc::default();
        let collected = Arc::clone(&spans);
        let collect = move |body: Bytes| {
            collected.lock().unwrap().extend_from_slice(&body);
            std::future::ready(())
        };

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let collector = format!("http://{}", listener.local_addr().unwrap());
        let router: Router = Router::new().route("/v1/traces", post(collect));
        tokio::spawn(axum::serve(listener, router).into_future());
        Self { admin: free_address(), collector, log: NamedTempFile::new().unwrap(), spans }
    }

    /// Starts `program` as [`Service::start`] does, with all its spans and the debug log of every crate.
    ///
    /// # Panics
    /// Panics if the program cannot be started.
    #[must_use]
    pub fn start(&self, program: &str, arguments: &[&str], settings: &[(&str, &str)]) -> Service {
        let telemetry = [
            ("RUST_LOG", "debug"),
            ("BREW__ADMIN__ADDRESS", self.admin.as_str()),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", self.collector.as_str()),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
            ("NO_PROXY", "127.0.0.1"),
        ];
        let settings = [settings, telemetry.as_slice()].concat();
        Service::start_logging_to(self.log.reopen().unwrap(), program, arguments, &settings)
    }

    /// The program's standard error so far.
    ///
    /// # Panics
    /// Panics if the file cannot be read.
    #[must_use]
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.log.path()).unwrap()).into_owned()
    }

    /// Waits for a log line that contains all of `texts`.
    pub async fn until_logged(&self, texts: &[&str]) {
        let has_all = |line: &str| texts.iter().all(|text| line.contains(text));
        until(&format!("a log line with {texts:?}"), async || self.log().lines().any(has_all).then_some(()))
            .await;
    }

    /// Waits until the page at `path` contains `text`.
    pub async fn until_served(&self, path: &str, text: &str) {
        until(text, async || http_get(&self.admin, path).await.filter(|page| page.contains(text))).await;
    }

    /// Whether the program has exported a span.
    #[must_use]
    pub fn has_spans(&self) -> bool {
        !self.spans.lock().unwrap().is_empty()
    }

    /// # Panics
    /// Panics if `/metrics` or `/readyz` contains [`MARKER`].
    pub async fn assert_pages_lack_marker(&self) {
        for path in ["/metrics", "/readyz"] {
            assert_lacks_marker(path, &http_get(&self.admin, path).await.unwrap());
        }
    }

    /// Call this after the program's exit, which exports its last spans.
    ///
    /// # Panics
    /// Panics if the log or a span contains [`MARKER`].
    pub fn assert_output_lacks_marker(&self) {
        assert_lacks_marker("the log", &self.log());
        assert_lacks_marker("a span", &String::from_utf8_lossy(&self.spans.lock().unwrap()));
    }

    /// Stops the program.
    ///
    /// # Panics
    /// Panics if its pages, its log or a span contain [`MARKER`].
    pub async fn stop_without_marker(&self, program: Service) {
        self.assert_pages_lack_marker().await;
        program.signal(Signal::SIGTERM);
        program.ended().await;
        self.assert_output_lacks_marker();
    }
}

fn assert_lacks_marker(place: &str, text: &str) {
    let leaks = Vec::from_iter(text.lines().filter(|line| line.contains(MARKER)).take(10));
    assert!(leaks.is_empty(), "{place} quotes a user's data: {leaks:#?}");
}
