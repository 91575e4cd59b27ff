//! Tests of `brewctl bench` with a very small workload. The measured values are meaningless at this size, but every
//! figure must be present. If the benchmark finds lost or reordered events in a run, it must report no figure for that
//! run.

use serde_json::Value;

use crate::harness::Lab;

const SMALL: &str = "bench --events 1000 --repeats 1 --latency 300ms --quiet-wait 0s --out";

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("{value} is not a number"))
}

/// The measurements include throughput, latency and WAL size.
#[tokio::test]
async fn bench_reports_its_measurements_for_a_small_workload() {
    let lab = Lab::new("bench");
    let out = lab.state.join("out");
    let arguments = format!("{SMALL} {} --backlog 2000 --held-snapshot --json", out.display());
    let (code, stdout, stderr) = lab.try_brew(&arguments, None).await;
    assert_eq!(code, Some(0), "{stdout}{stderr}");
    assert!(!stderr.contains("brew_connection_check"), "CDC's expected probe was logged: {stderr}");

    let all: Value = serde_json::from_str(&stdout).unwrap();
    let (medians, measured) = (&all["medians"], &all["measured"]);
    for part in ["drain", "cdc", "exactly_once", "fetch_and_mark", "produce", "consumer"] {
        assert!(number(&medians[part]["per_second"]) > 0.0, "{part}");
        // The benchmark did not start the shared test servers, so it cannot measure their CPU time.
        assert_eq!(medians[part]["postgres_cpu_s"], Value::Null);
        assert_eq!(medians[part]["kafka_cpu_s"], Value::Null);
    }
    for part in ["drain", "cdc", "exactly_once", "fetch_and_mark", "consumer"] {
        assert!(number(&medians[part]["wal_bytes"]) > 100.0, "{part}");
    }
    let drain = &measured["rates"]["drain"];
    assert_eq!(drain["check"]["events"], 2000);
    assert!(number(&drain["figures"]["resident_mb"]) > 1.0);
    for (latency, notify) in measured["latency"].as_array().unwrap().iter().zip([true, false]) {
        let figures = &latency["figures"];
        assert_eq!(figures["notify"], notify);
        let times = &figures["commit_to_readable"];
        assert!(number(&times["p50_ms"]) > 0.0 && number(&times["max_ms"]) >= number(&times["p99_ms"]));
    }
    assert_eq!(measured["replicas"]["check"]["events"], 600);
    assert!(number(&measured["replicas"]["figures"]["four_replicas"]) > 0.0);
    assert!(number(&measured["inbox"]["rust"]) > 0.0 && number(&measured["inbox"]["sql"]) > 0.0);
    let tenants = &measured["tenants"];
    assert!(number(&tenants["check"]["events"]) > 0.0 && number(&tenants["figures"][2]["connections"]) > 0.0);
    assert!(number(&measured["console"]["figures"]["page_ms"][0][1]) > 0.0);
    let order = &measured["place_order"];
    // Do not compare the WAL sizes with and without the outbox, because other tests write to the same WAL concurrently.
    assert!(number(&order["with"]["wal_bytes"]) > 100.0 && number(&order["without"]["wal_bytes"]) > 100.0);
    let backlog = &measured["backlog"];
    assert_eq!((&backlog["check"]["events"], &backlog["check"]["lost"]), (&2000.into(), &0.into()));
    assert!(std::fs::read_to_string(out.join("bench.svg")).unwrap().contains("events/s"));
    assert!(out.join("bench.json").exists());
    std::fs::remove_dir_all(&lab.state).unwrap();
}

/// This test turns on a deliberate bug in the publisher, so the publisher must be built with the `seeded-bugs` feature,
/// as in `make test`.
#[tokio::test]
async fn bench_fails_and_reports_no_throughput_for_a_publisher_that_reorders_events() {
    let lab = Lab::new("bad-bench");
    let out = lab.state.join("out");
    let (code, stdout, stderr) =
        lab.try_brew(&format!("{SMALL} {} --only rates", out.display()), Some("sends-backwards")).await;
    assert_eq!(code, Some(1), "{stdout}{stderr}");
    assert!(stdout.contains("NOT CORRECT"), "{stdout}");
    assert!(stdout.contains("fetch and mark") && !stdout.contains("outbox-publisher, polling"), "{stdout}");
    let all: Value = serde_json::from_slice(&std::fs::read(out.join("bench.json")).unwrap()).unwrap();
    let drain = &all["measured"]["rates"]["drain"];
    assert!(number(&drain["check"]["out_of_order"]) > 0.0);
    assert_eq!((&drain["figures"], &all["medians"]["drain"]), (&Value::Null, &Value::Null));
    std::fs::remove_dir_all(&lab.state).unwrap();
}
