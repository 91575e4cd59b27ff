//! `brewctl storm` and `brewctl load` stress the shop, and `brewctl verify` checks its invariants.

use std::collections::BTreeSet;

use crate::harness::Lab;

/// Runs `brewctl storm` with `arguments`, and asserts that every invariant holds.
async fn storm(lab: &Lab, arguments: &str) -> String {
    lab.brew("local up").await;
    let stdout = lab.brew(&format!("storm {arguments}")).await;
    assert!(stdout.contains("verify: all hold"), "{stdout}");
    let verified = lab.brew("verify --json").await;
    assert_eq!(verified.matches("\"broken\": []").count(), 10, "{verified}");
    lab.brew("local reset").await;
    stdout
}

#[tokio::test]
async fn load_reports_completed_orders() {
    let lab = &Lab::for_shop().await;
    lab.brew("local up").await;
    let load = "load --shop --rate 20 --duration 1s --provider-delay-ms 100 --stored-orders 5000 --json";
    let figures: serde_json::Value = serde_json::from_str(&lab.brew(load).await).unwrap();
    assert_eq!((&figures["accepted"], &figures["completion"]["completed"]), (&20.into(), &20.into()));
    assert!(figures["completion"]["p50_ms"].as_f64().unwrap() >= 200.0, "an order takes two provider calls");

    assert!(figures["usage"]["cpu_ms_per_order"]["order-service"].as_f64().unwrap() > 0.0);
    // `verify` must have checked the 5,000 stored orders and the 20 new ones. On a large shop, `verify` limits its
    // memory use by checking one part of the data at a time. The test stores enough orders that `verify` has to split
    // the data.
    assert_eq!(figures["verify"][6]["looked_at"], 5020);
    lab.brew("local reset").await;
}

#[tokio::test]
async fn invariants_hold_under_random_kills() {
    let lab = &Lab::for_shop().await;
    let stdout = storm(lab, "--orders 500 --kills 8").await;
    assert!(stdout.contains("accepted=500"), "{stdout}");
    for service in ["order", "inventory", "payment"].map(|name| format!("killed {name}-service=")) {
        assert!(stdout.contains(&service), "{stdout}");
    }
    assert!(
        stdout.contains("killed outbox-publisher=") && stdout.contains("killed payment-gateway="),
        "{stdout}"
    );
}

#[tokio::test]
async fn invariants_hold_with_a_faulty_provider() {
    let lab = &Lab::for_shop().await;
    let stdout = storm(lab, "--orders 150 --misbehave 30").await;
    assert!(stdout.contains("orders completed="), "{stdout}");
}

#[tokio::test]
async fn concurrent_orders_do_not_oversell() {
    let lab = &Lab::for_shop().await;
    // The initial stock of panettone is five, so after a restock of 95 exactly 100 orders can complete.
    let stdout = storm(lab, "--orders 500 --sku panettone --restock 95").await;
    assert!(stdout.contains("orders completed=100\n"), "{stdout}");
    assert!(stdout.contains("orders cancelled=400\n"), "{stdout}");
}

/// The deliberate bugs that `BREW_SEEDED_BUG` can turn on. Each entry has the bug's name, the additional `storm` flags
/// that trigger the bug, and the invariant that the bug breaks. `verify` must report that invariant as broken.
const BUGS: [(&str, &str, &str); 11] = [
    ("marks-unsent", "", "no lost event"),
    ("forges-event-id", "", "no phantom"),
    ("rewrites-copies", "", "copies agree"),
    // This bug reorders an order's events only if several of them are in the same batch. The extra flags make that
    // likely.
    ("sends-backwards", " --cancel 80 --backlog", "order per aggregate"),
    ("swallows-events", "", "effect once"),
    ("answers-twice", "", "effect once"),
    ("leaves-shelf", "", "stock adds up"),
    ("believes-capture", "", "money adds up"),
    ("new-key-per-try", "", "no double capture"),
    ("ignores-capture", "", "none stuck"),
    ("leaves-shards", "", "drained"),
];

/// This scenario needs services that were built with the `seeded-bugs` feature of the `runtime` crate. `make test`
/// enables that feature.
#[tokio::test]
async fn verify_detects_each_seeded_bug() {
    let lab = &Lab::for_shop().await;
    let mut invariants = BTreeSet::new();
    for (bug, more, invariant) in BUGS {
        lab.brew("local up").await;
        let storm = format!("storm --orders 60 --quiet 5s{more}");
        let (code, stdout, stderr) = lab.try_brew(&storm, Some(bug)).await;
        assert_eq!(code, Some(1), "{bug}: {stdout}{stderr}");
        // `storm` exits with 1 on any error, so also check that its output reports a broken invariant.
        assert!(stdout.contains(" broken\n"), "{bug}: {stdout}{stderr}");
        let (code, verified, stderr) = lab.try_brew("verify --json", None).await;
        assert_eq!(code, Some(1), "{bug}: {verified}{stderr}\n{stdout}");
        let findings: Vec<serde_json::Value> = serde_json::from_str(&verified).unwrap();
        let broken = |finding: &&serde_json::Value| finding["broken"] != serde_json::json!([]);
        let broken: Vec<&str> =
            findings.iter().filter(broken).map(|finding| finding["invariant"].as_str().unwrap()).collect();
        assert!(broken.iter().any(|found| found.starts_with(invariant)), "{bug}: {broken:?}\n{stdout}");
        invariants.insert(invariant);
        lab.brew("local reset").await;
    }
    assert_eq!(invariants.len(), 10, "every invariant needs a seeded bug");
}
