//! Checks that docs/operations/telemetry.md, the dashboard and the alerts agree with the metric catalogue.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may panic")]

use std::{collections::BTreeSet, path::Path};

use regex::Regex;
use serde_json::Value;
use telemetry::catalogue::{ALL, Kind, Metric};

/// Metrics that come from the Prometheus client or from Prometheus itself.
const EXTERNAL_METRICS: [&str; 3] = ["process_cpu_seconds_total", "process_resident_memory_bytes", "up"];

/// Labels that Prometheus adds.
const ADDED_LABELS: [&str; 3] = ["instance", "job", "le"];

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Panics if the PromQL `expression` uses an unknown metric. Also panics if it uses a label that none of its metrics
/// has.
fn check_expression(expression: &str) {
    // Remove quoted text first, because it is a label value and could be mistaken for a metric or label name.
    let bare = Regex::new("\"[^\"]*\"").unwrap().replace_all(expression, "\"\"");
    let names = Regex::new(r"\b(?:brew|rpc|process|target)_[a-z_]+\b|\bup\b").unwrap();
    let found: Vec<&str> = names.find_iter(&bare).map(|name| name.as_str()).collect();
    let labelled = |name: &&&str| !matches!(**name, "rpc_method" | "rpc_response_status_code");
    let metrics: Vec<&&str> = found.iter().filter(labelled).collect();
    assert!(!metrics.is_empty(), "no metric in {expression}");
    let mut known: BTreeSet<&str> = ADDED_LABELS.into();
    for name in metrics {
        if EXTERNAL_METRICS.contains(name) {
            continue;
        }
        let metric = metric(name).unwrap_or_else(|| panic!("unknown metric {name}: {expression}"));
        known.extend(metric.labels);
    }
    let by = Regex::new(r"\bby \(([^)]*)\)|\{([^}]*)\}").unwrap();
    for group in by.captures_iter(&bare) {
        for label in group.get(1).or(group.get(2)).unwrap().as_str().split(',') {
            let label = label.split(['=', '!']).next().unwrap().trim();
            assert!(known.contains(label), "no metric has the label {label}: {expression}");
        }
    }
}

/// Finds the metric to which the time series `name` belongs. A histogram's series end in `_bucket`, `_sum` or `_count`.
fn metric(name: &str) -> Option<&'static Metric> {
    ALL.iter().find(|metric| match metric.kind {
        Kind::Histogram => {
            ["_bucket", "_sum", "_count"].iter().any(|end| name == format!("{}{end}", metric.name))
        }
        Kind::Counter | Kind::Gauge => name == metric.name,
    })
}

#[test]
fn every_metric_is_documented_with_its_kind_and_labels() {
    let docs = read("docs/operations/telemetry.md");
    for Metric { name, kind, help, labels } in ALL {
        let labels = labels.iter().map(|label| format!("`{label}`")).collect::<Vec<_>>().join(", ");
        let labels = if labels.is_empty() { "–" } else { &labels };
        let line = format!("| `{name}` | {} | {labels} | {help} |\n", format!("{kind:?}").to_lowercase());
        assert!(docs.contains(&line), "docs/operations/telemetry.md is missing this row:\n{line}");
    }
    let listed =
        docs.lines().filter(|line| line.starts_with("| `brew_") || line.starts_with("| `rpc_")).count();
    assert_eq!(listed, ALL.len(), "docs/operations/telemetry.md lists an unknown metric");
}

#[test]
fn grafana_dashboard_uses_every_metric_and_no_unknown_ones() {
    let dashboard = read("deploy/grafana/brew.json");
    let parsed: Value = serde_json::from_str(&dashboard).unwrap();
    let panels = parsed["panels"].as_array().unwrap();
    let mut ids = BTreeSet::new();
    for panel in panels {
        assert!(ids.insert(panel["id"].as_i64().unwrap()), "two panels have the id {}", panel["id"]);
        for target in panel["targets"].as_array().into_iter().flatten() {
            check_expression(target["expr"].as_str().unwrap());
        }
    }
    for metric in ALL {
        assert!(dashboard.contains(metric.name), "the dashboard has no {}", metric.name);
    }
}

/// Also checks that each alert uses only known metrics and labels.
#[test]
fn every_alert_is_tested_and_documented_in_the_runbook() {
    let (rules, tests) = (read("deploy/prometheus/alerts.yml"), read("deploy/prometheus/alerts_test.yml"));
    let runbook = read("docs/operations/runbook.md");
    let rules: Value = serde_norway::from_str(&rules).unwrap();
    let tests: Value = serde_norway::from_str(&tests).unwrap();
    let tests = tests["tests"].as_array().unwrap();
    let rules =
        rules["groups"].as_array().unwrap().iter().flat_map(|group| group["rules"].as_array().unwrap());
    let mut count = 0;
    for rule in rules {
        let name = rule["alert"].as_str().unwrap();
        check_expression(rule["expr"].as_str().unwrap());
        assert!(runbook.contains(&format!("\n### {name}\n")), "the runbook has no {name}");
        let link = format!("docs/operations/runbook.md#{}", name.to_lowercase());
        assert_eq!(rule["annotations"]["runbook"], link.as_str());
        let of_rule = |test: &&Value| test["alertname"] == name;
        let all = tests.iter().flat_map(|test| test["alert_rule_test"].as_array().unwrap());
        let fires = |test: &Value| !test["exp_alerts"].as_array().unwrap().is_empty();
        assert!(all.clone().filter(of_rule).any(fires), "{name} fires in no test");
        assert!(all.filter(of_rule).any(|test| !fires(test)), "{name} is silent in no test");
        count += 1;
    }
    assert!(count >= 10);
}

#[test]
#[should_panic(expected = "unknown metric brew_outbox_pendings")]
fn promql_expression_check_rejects_an_unknown_metric() {
    check_expression("max by (source) (brew_outbox_pendings)");
}

#[test]
#[should_panic(expected = "no metric has the label topic")]
fn promql_expression_check_rejects_a_label_that_the_metric_lacks() {
    check_expression("max by (topic) (brew_outbox_pending_rows)");
}
