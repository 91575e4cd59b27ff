//! Creates instruments for the metrics in the [catalogue](crate::catalogue), and renders them for Prometheus.

use opentelemetry::{
    global,
    metrics::{Counter, Gauge, Histogram},
};
use opentelemetry_sdk::{
    Resource,
    metrics::{Instrument, SdkMeterProvider, Stream},
};
use prometheus::{Registry, TextEncoder};

use crate::catalogue::Metric;

/// Bucket boundaries from half a millisecond to two minutes. Nothing that Brew measures is faster.
const SECONDS: [f64; 16] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 120.0];
const ROWS: [f64; 11] = [1.0, 2.0, 5.0, 10.0, 25.0, 50.0, 100.0, 250.0, 1000.0, 2500.0, 10_000.0];
/// The maximum number of time series for each `brew_relay_*` or `brew_outbox_*` metric. The SDK's default of 2,000 is
/// too low for a publisher that serves 500 outboxes.
const RELAY_SERIES: usize = 14_000;

/// Creates a counter. It records nothing if it is created before [`init`](crate::init).
#[must_use]
pub fn counter(metric: &Metric) -> Counter<u64> {
    global::meter("brew").u64_counter(metric.name).with_description(metric.help).build()
}

/// Creates a gauge. It records nothing if it is created before [`init`](crate::init).
#[must_use]
pub fn gauge(metric: &Metric) -> Gauge<f64> {
    global::meter("brew").f64_gauge(metric.name).with_description(metric.help).build()
}

/// Creates a histogram of durations in seconds. It records nothing if it is created before [`init`](crate::init).
#[must_use]
pub fn seconds(metric: &Metric) -> Histogram<f64> {
    histogram(metric, SECONDS.to_vec())
}

/// Creates a histogram of row counts. It records nothing if it is created before [`init`](crate::init).
#[must_use]
pub fn rows(metric: &Metric) -> Histogram<f64> {
    histogram(metric, ROWS.to_vec())
}

fn histogram(metric: &Metric, boundaries: Vec<f64>) -> Histogram<f64> {
    let meter = global::meter("brew");
    meter.f64_histogram(metric.name).with_description(metric.help).with_boundaries(boundaries).build()
}

/// Returns all metrics of this process, in Prometheus' text format.
pub fn text() -> Result<String, prometheus::Error> {
    TextEncoder::new().encode_to_string(&prometheus::default_registry().gather())
}

/// Creates the meter provider, which exports to the process's default Prometheus registry.
pub(crate) fn provider(resource: Resource) -> Result<SdkMeterProvider, crate::Error> {
    let registry: &Registry = prometheus::default_registry();
    // Registration fails harmlessly if a test initializes telemetry twice in one process.
    #[cfg(target_os = "linux")]
    let _ = registry.register(Box::new(prometheus::process_collector::ProcessCollector::for_self()));
    // Stop the exporter from adding unit and `_total` suffixes, because the names in `catalogue` already have them.
    let exporter = opentelemetry_prometheus::exporter()
        .with_registry(registry.clone())
        .without_units()
        .without_counter_suffixes()
        .scope_info_enabled(false)
        .build()?;
    let per_outbox = |instrument: &Instrument| {
        let is_per_outbox =
            ["brew_relay_", "brew_outbox_"].iter().any(|start| instrument.name().starts_with(start));
        is_per_outbox.then(|| Stream::builder().with_cardinality_limit(RELAY_SERIES).build().ok())?
    };
    Ok(SdkMeterProvider::builder()
        .with_resource(resource)
        .with_reader(exporter)
        .with_view(per_outbox)
        .build())
}
