//! A client for Jaeger's HTTP query API, which the Jaeger UI also uses.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, SystemTime},
};

use anyhow::Context;
use serde::Deserialize;
use serde_json::{Value as Json, json};

/// The services whose spans carry an order id.
const SERVICES: [&str; 4] = ["order-service", "outbox-publisher", "inventory-service", "payment-service"];

/// The maximum number of traces per search. An order should have exactly one trace.
const LIMIT: &str = "20";

const TIMEOUT: Duration = Duration::from_secs(10);

/// The address of Jaeger.
#[derive(clap::Args, Clone)]
pub(crate) struct Jaeger {
    /// URL of the Jaeger UI and query API.
    #[arg(long = "jaeger", env = "JAEGER_URL", default_value = "http://127.0.0.1:16686")]
    pub(crate) url: String,
    /// Base URL for printed links, if the browser reaches Jaeger at a different address than --jaeger.
    #[arg(long = "jaeger-link", env = "JAEGER_LINK")]
    pub(crate) page: Option<String>,
}

/// One trace, with its spans sorted by start time.
#[derive(Debug, Clone)]
pub(crate) struct Trace {
    pub(crate) id: String,
    pub(crate) spans: Vec<Span>,
}

#[derive(Debug, Clone)]
pub(crate) struct Span {
    pub(crate) id: String,
    pub(crate) parent: Option<String>,
    pub(crate) service: String,
    pub(crate) name: String,
    /// The span's start time, in microseconds since the Unix epoch.
    pub(crate) start_us: u64,
    pub(crate) took_us: u64,
    pub(crate) tags: BTreeMap<String, Json>,
}

impl Trace {
    /// Maps each span id to its child spans, sorted by start time.
    pub(crate) fn children(&self) -> BTreeMap<&str, Vec<&Span>> {
        let mut children: BTreeMap<&str, Vec<&Span>> = BTreeMap::new();
        for span in &self.spans {
            if let Some(parent) = &span.parent {
                children.entry(parent).or_default().push(span);
            }
        }
        children
    }

    /// Returns the order's last published status, such as `cancelled (out_of_stock)`. A status whose event was never
    /// sent or processed does not count, because its transaction may have rolled back.
    pub(crate) fn outcome(&self) -> Option<String> {
        let delivered = self.spans.iter().filter(|span| span.is("send") || span.is("process"));
        let committed: BTreeSet<&str> = delivered.filter_map(Span::event).collect();
        let is_committed = |span: &&Span| span.event().is_some_and(|event| committed.contains(event));

        self.spans.iter().rev().filter(is_committed).find_map(|span| {
            let status = span.text("brew.order.status")?;
            Some(
                span.cancel_reason()
                    .map_or_else(|| status.to_owned(), |reason| format!("{status} ({reason})")),
            )
        })
    }
}

impl Span {
    pub(crate) fn text(&self, tag: &str) -> Option<&str> {
        self.tags.get(tag)?.as_str()
    }

    pub(crate) fn error(&self) -> Option<&str> {
        self.text("error.type")
    }

    pub(crate) fn cancel_reason(&self) -> Option<&str> {
        self.text("brew.order.cancel_reason")
    }

    pub(crate) fn end_us(&self) -> u64 {
        self.start_us + self.took_us
    }

    /// Whether this is the span of an SQL statement.
    pub(crate) fn is_statement(&self) -> bool {
        self.tags.contains_key("db.system.name")
    }

    /// Whether the span's messaging operation is `operation`. For example, the operation of the span
    /// `create brew.orders.v1` is `create`.
    pub(crate) fn is(&self, operation: &str) -> bool {
        self.text("messaging.operation.name") == Some(operation)
    }

    /// Returns the UUID of the event that this span creates, sends or processes.
    pub(crate) fn event(&self) -> Option<&str> {
        self.text("messaging.message.id")
    }
}

impl Jaeger {
    /// Reads `JAEGER_URL` and `JAEGER_LINK`. Returns `None` if `JAEGER_URL` is not set.
    pub(crate) fn from_environment() -> Option<Self> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        Some(Self { url: variable("JAEGER_URL")?, page: variable("JAEGER_LINK") })
    }

    /// Returns the URL of a trace in the Jaeger UI.
    pub(crate) fn link(&self, trace_id: &str) -> String {
        let page = self.page.as_ref().filter(|page| !page.is_empty()).unwrap_or(&self.url);
        format!("{}/trace/{trace_id}", page.trim_end_matches('/'))
    }

    /// Returns the order's traces that started at or after `since`. More than one trace indicates a bug.
    pub(crate) async fn traces_of(&self, order_id: &str, since: SystemTime) -> anyhow::Result<Vec<Trace>> {
        let start = since.duration_since(SystemTime::UNIX_EPOCH)?.as_micros().to_string();
        let client = telemetry::proxy::client_for(&self.url).timeout(TIMEOUT).build()?;
        let tags = json!({"messaging.kafka.message.key": order_id}).to_string();
        let mut seen = BTreeSet::new();
        let mut traces = Vec::new();
        for service in SERVICES {
            let query = [("service", service), ("tags", &tags), ("limit", LIMIT), ("start", &start)];
            let url = reqwest::Url::parse_with_params(
                &format!("{}/api/traces", self.url.trim_end_matches('/')),
                &query,
            )
            .with_context(|| format!("`{}` is not a valid Jaeger URL (--jaeger)", self.url))?;
            let response = client.get(url).send().await.and_then(reqwest::Response::error_for_status);
            let response = response
                .with_context(|| format!("failed to query Jaeger at {} (--jaeger, JAEGER_URL)", self.url))?;
            let found: SearchResponse = response.json().await.context("failed to read Jaeger's response")?;
            let new = found.data.into_iter().filter(|trace| seen.insert(trace.trace_id.clone()));
            traces.extend(new.map(Trace::from));
        }
        Ok(traces)
    }
}

#[derive(Deserialize)]
struct SearchResponse {
    data: Vec<JsonTrace>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonTrace {
    #[serde(rename = "traceID")]
    trace_id: String,
    spans: Vec<JsonSpan>,
    processes: BTreeMap<String, Process>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonSpan {
    #[serde(rename = "spanID")]
    span_id: String,
    operation_name: String,
    references: Vec<Reference>,
    start_time: u64,
    duration: u64,
    tags: Vec<Tag>,
    #[serde(rename = "processID")]
    process_id: String,
}

#[derive(Deserialize)]
struct Reference {
    #[serde(rename = "traceID")]
    trace_id: String,
    #[serde(rename = "spanID")]
    span_id: String,
}

#[derive(Deserialize)]
struct Tag {
    key: String,
    value: Json,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Process {
    service_name: String,
}

impl From<JsonTrace> for Trace {
    fn from(trace: JsonTrace) -> Self {
        let JsonTrace { trace_id, spans, processes } = trace;
        let mut spans: Vec<Span> = spans
            .into_iter()
            .map(|span| Span {
                id: span.span_id,
                // Take the first reference within this trace as the parent, because Jaeger lists the parent first.
                // Searching for the CHILD_OF type would not work: if a span also links to its parent, Jaeger lists the
                // parent only as FOLLOWS_FROM.
                parent: span
                    .references
                    .into_iter()
                    .find(|reference| reference.trace_id == trace_id)
                    .map(|reference| reference.span_id),
                service: processes.get(&span.process_id).map_or_else(String::new, |p| p.service_name.clone()),
                name: span.operation_name,
                start_us: span.start_time,
                took_us: span.duration,
                tags: span.tags.into_iter().map(|tag| (tag.key, tag.value)).collect(),
            })
            .collect();
        spans.sort_by(|a, b| (a.start_us, &a.id).cmp(&(b.start_us, &b.id)));
        Self { id: trace_id, spans }
    }
}
