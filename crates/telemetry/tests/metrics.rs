//! Checks the metrics text that Prometheus scrapes.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::{
    io::Write,
    process::{Command, Stdio},
};

use opentelemetry::KeyValue;
use telemetry::{
    catalogue::{ALL, Kind, Metric},
    metrics,
};

/// Records one value for `metric`, with all of its labels set.
fn record(metric: &Metric) {
    let labels: Vec<KeyValue> = metric.labels.iter().map(|label| KeyValue::new(*label, "some")).collect();
    match metric.kind {
        Kind::Counter => metrics::counter(metric).add(1, &labels),
        Kind::Gauge => metrics::gauge(metric).record(1.0, &labels),
        Kind::Histogram => metrics::seconds(metric).record(1.0, &labels),
    }
}

/// Every metric must appear with its declared name, type, help text and labels.
#[tokio::test]
async fn prometheus_output_matches_the_metric_catalogue() {
    let _guard = telemetry::init("tester").unwrap();
    for metric in ALL {
        record(metric);
    }
    let text = metrics::text().unwrap();
    for Metric { name, kind, help, labels } in ALL {
        let kind = format!("{kind:?}").to_lowercase();
        assert!(text.contains(&format!("# TYPE {name} {kind}\n")), "{name} is not a {kind} in\n{text}");
        assert!(text.contains(&format!("# HELP {name} {help}\n")), "{name}");
        assert_eq!(kind == "counter", name.ends_with("_total"), "{name}");
        let sample = text.lines().find(|line| {
            line.starts_with(*name) && labels.iter().all(|label| line.contains(&format!("{label}=\"some\"")))
        });
        assert!(sample.is_some(), "{name} is missing labels in\n{text}");
    }
    assert_eq!(text.contains("\nprocess_resident_memory_bytes "), cfg!(target_os = "linux"), "{text}");
    check_with_promtool(&text);
}

/// Checks the syntax and the naming rules with promtool, if it is installed.
fn check_with_promtool(text: &str) {
    let promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let Ok(mut promtool) = promtool else {
        testkit::not_run("promtool is not installed");
        return;
    };
    promtool.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    let output = promtool.wait_with_output().unwrap();
    let findings = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && findings.is_empty(), "{findings}");
}
