//! Initializes and shuts down logging, tracing and metrics.

use std::{env, io::IsTerminal, sync::OnceLock};

use opentelemetry::{
    KeyValue, global,
    trace::{TraceContextExt, TracerProvider},
};
use opentelemetry_sdk::{
    Resource,
    propagation::TraceContextPropagator,
    resource::EnvResourceDetector,
    trace::{self, Sampler, SdkTracerProvider},
};
use tracing::{Subscriber, level_filters::LevelFilter};
use tracing_subscriber::{
    EnvFilter, Layer, filter::Targets, layer::SubscriberExt, registry::LookupSpan, util::SubscriberInitExt,
};
use uuid::Uuid;

use crate::{
    Error, catalogue,
    environment::{variable, version},
    export::exporter,
    metrics, spans,
};

/// The version of OpenTelemetry's semantic conventions that span names and attributes follow.
const SCHEMA_URL: &str = "https://opentelemetry.io/schemas/1.44.0";

/// The log filter that is used when `RUST_LOG` is not set. It silences the Postgres replication client, which logs even
/// expected errors. No error is lost, because the client also returns its errors to Brew.
const DEFAULT_FILTER: &str =
    "info,sqlx=warn,sea_orm=warn,sea_orm_migration=warn,pgwire_replication::client::tokio_client=off";

/// `brewctl dev` sets this variable, because its logs must stay plain text in a file or a CI job.
pub const PLAIN_LOGS: &str = "BREW_PLAIN_LOGS";

/// Keeps tracing running. Call [`Guard::finish`] to flush the remaining spans.
#[must_use = "spans that are not flushed are lost"]
pub struct Guard(SdkTracerProvider);

impl Guard {
    /// Exports the remaining spans. This blocks, for up to a few seconds if the collector is unreachable. Call it last,
    /// and not on one of the runtime's worker threads.
    pub fn finish(self) {
        if let Err(error) = self.0.shutdown() {
            tracing::warn!(%error, "not all spans were sent");
        }
    }
}

static PROVIDER: OnceLock<SdkTracerProvider> = OnceLock::new();

/// Exports the spans that have ended so far. This blocks the thread until the export finishes or times out.
pub fn flush_spans() {
    if let Some(Err(error)) = PROVIDER.get().map(SdkTracerProvider::force_flush) {
        tracing::warn!(%error, "not all spans were sent");
    }
}

/// Starts logging, metrics and tracing. Requires a tokio runtime.
///
/// Logs go to standard error and are filtered by `RUST_LOG`. They are plain text on a terminal, and otherwise JSON with
/// the trace id and span id.
///
/// Traces are exported if `OTEL_EXPORTER_OTLP_ENDPOINT` or `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT` is set.
/// `OTEL_EXPORTER_OTLP_PROTOCOL` selects gRPC (the default) or HTTP. Without an endpoint, no trace is marked as
/// sampled. Otherwise other services would export their spans of the trace, but the parent spans from this process
/// would be missing.
pub fn init(service: &'static str) -> Result<Guard, Error> {
    global::set_text_map_propagator(TraceContextPropagator::new());
    let resource = resource(service);
    global::set_meter_provider(metrics::provider(resource.clone())?);
    let build = [KeyValue::new("service", service), KeyValue::new("version", version())];
    metrics::gauge(&catalogue::BUILD_INFO).record(1.0, &build);

    let provider = provider(resource)?;
    let filter = match env::var("RUST_LOG") {
        Ok(text) => EnvFilter::try_new(text)?,
        Err(_) => EnvFilter::new(DEFAULT_FILTER),
    };
    subscribe(filter, &provider)?;
    PROVIDER.get_or_init(|| provider.clone());
    Ok(Guard(provider))
}

/// Like [`init`], but starts only tracing. Use it in a program that has no logs and no metrics endpoint.
pub fn init_traces(service: &'static str) -> Result<Guard, Error> {
    global::set_text_map_propagator(TraceContextPropagator::new());
    let provider = provider(resource(service))?;
    let brew_spans_only = Targets::new().with_target(spans::TARGET, LevelFilter::INFO);
    tracing_subscriber::registry().with(span_layer(&provider)).with(brew_spans_only).try_init()?;
    Ok(Guard(provider))
}

/// Starts logging and tracing for a test. Each span goes to `exporter` as soon as it ends, so no flush is needed.
pub fn init_traces_to(
    exporter: impl trace::SpanExporter + 'static,
    service: &'static str,
) -> Result<(), Error> {
    global::set_text_map_propagator(TraceContextPropagator::new());
    let provider = provider_builder(resource(service))
        .with_sampler(Sampler::ParentBased(Box::new(Sampler::AlwaysOn)))
        .with_simple_exporter(exporter)
        .build();
    global::set_tracer_provider(provider.clone());
    spans::TRACER.get_or_init(|| provider.tracer("brew"));
    subscribe(EnvFilter::new("warn"), &provider)
}

/// Installs the `tracing` subscriber. `filter` selects the log lines, but cannot disable Brew's spans.
///
/// Logs and spans share one filter. With a separate filter for each layer, the OpenTelemetry layer loses the first span
/// from each call site.
fn subscribe(filter: EnvFilter, provider: &SdkTracerProvider) -> Result<(), Error> {
    let mut filter = filter.add_directive(format!("{}=info", spans::TARGET).parse()?);
    // Limit these targets, whatever `RUST_LOG` says. At more verbose levels, sea-orm's spans contain the full database
    // URL, h2 creates a span for every frame, and tokio-postgres logs each statement's parameters. A trigger's notice
    // can quote a row.
    for quiet in [
        "sea_orm::database=info",
        "sea_orm::driver=info",
        "h2=info",
        "tokio_postgres::query=info",
        "sqlx::postgres::notice=off",
    ] {
        filter = filter.add_directive(quiet.parse()?);
    }
    tracing_subscriber::registry().with(filter).with(log_layer()).with(span_layer(provider)).try_init()?;
    Ok(())
}

fn provider_builder(resource: Resource) -> trace::TracerProviderBuilder {
    let builder = SdkTracerProvider::builder().with_resource(resource);
    // Each log line would become an event of its span, and an error message can quote a customer's data.
    match variable("OTEL_SPAN_EVENT_COUNT_LIMIT") {
        Some(_) => builder,
        None => builder.with_max_events_per_span(0),
    }
}

fn provider(resource: Resource) -> Result<SdkTracerProvider, Error> {
    let provider = provider_builder(resource);
    let provider = match exporter()? {
        Some(exporter) => {
            // The standard `OTEL_*` variables choose the sampler. The default is parent-based.
            let provider = provider.with_batch_exporter(exporter).build();
            spans::TRACER.get_or_init(|| provider.tracer("brew"));
            provider
        }
        None => provider.with_sampler(Sampler::AlwaysOff).build(),
    };
    global::set_tracer_provider(provider.clone());
    Ok(provider)
}

/// The layer that converts `tracing` spans to OpenTelemetry spans.
fn span_layer<S>(provider: &SdkTracerProvider) -> impl Layer<S> + use<S>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    tracing_opentelemetry::layer()
        .with_tracer(provider.tracer("brew"))
        .with_location(false)
        .with_target(false)
        .with_threads(false)
        .with_tracked_inactivity(false)
        // A log line's `error` field must not mark its span as failed.
        .with_error_events_to_status(false)
        .with_error_events_to_exceptions(false)
        .with_error_fields_to_exceptions(false)
}

fn resource(service: &'static str) -> Resource {
    let attributes = [
        KeyValue::new("service.namespace", "brew"),
        KeyValue::new("service.version", version()),
        KeyValue::new("service.instance.id", Uuid::new_v4().to_string()),
    ];
    // Later calls override earlier ones, so the `OTEL_*` variables take precedence over Brew's defaults.
    Resource::builder()
        .with_service_name(service)
        .with_schema_url(attributes, SCHEMA_URL)
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name)))
        .build()
}

fn log_layer<S>() -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'a> LookupSpan<'a> + Send + Sync,
{
    let text = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    if std::io::stderr().is_terminal() {
        return text.boxed();
    }
    if variable(PLAIN_LOGS).is_some() {
        return text.with_ansi(false).boxed();
    }

    let mut json = json_subscriber::layer()
        .with_writer(std::io::stderr)
        .flatten_event(true)
        .with_current_span(false)
        .with_span_list(false);
    json.inner_layer_mut().add_dynamic_field("trace_id", |_, _| hex_id(|span| span.trace_id().to_string()));
    json.inner_layer_mut().add_dynamic_field("span_id", |_, _| hex_id(|span| span.span_id().to_string()));
    json.boxed()
}

/// Applies `format` to the current span's context, to get its trace id or span id. Returns `None` outside a trace.
fn hex_id(format: impl Fn(&opentelemetry::trace::SpanContext) -> String) -> Option<String> {
    opentelemetry::Context::map_current(|context| {
        let span = context.span();
        let context = span.span_context();
        context.is_valid().then(|| format(context))
    })
}
