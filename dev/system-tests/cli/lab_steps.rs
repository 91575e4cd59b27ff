//! The steps of `brewctl lab`, and the `dual-write` demonstration.

use crate::harness::Lab;

/// Counts the lines that start with `prefix`.
fn count_lines(text: &str, prefix: &str) -> usize {
    text.lines().filter(|line| line.starts_with(prefix)).count()
}

#[tokio::test]
async fn each_step_prints_the_expected_counts() {
    let lab = &Lab::for_shop().await;
    for (count, batch) in [(20, 5), (100, 20)] {
        lab.brew("local up").await;
        lab.brew("lab db-init").await;
        lab.brew("lab topic-create").await;
        lab.brew(&format!("lab run-service --count {count}")).await;
        for command in ["db-count", "outbox-count", "outbox-pending"] {
            assert_eq!(lab.brew(&format!("lab {command}")).await, format!("{count}\n"), "{command}");
        }
        let chaos = lab.brew(&format!("lab chaos-kill-publisher --batch-size {batch}")).await;
        assert_eq!((count_lines(&chaos, "PUB outbox_id="), count_lines(&chaos, "CRASH ")), (batch, 1));
        assert_eq!(lab.brew("lab outbox-pending").await, format!("{count}\n"));

        let run = lab.brew("lab run-publisher").await;
        assert_eq!(count_lines(&run, "PUB outbox_id="), count);
        assert_eq!(lab.brew("lab outbox-pending").await, "0\n");

        let run = lab.brew("lab run-consumer").await;
        let sums = format!("processed={} inserted={count} skipped={batch}", count + batch);
        assert_eq!(run.lines().last(), Some(sums.as_str()));
        assert_eq!((count_lines(&run, "INSERT "), count_lines(&run, "DUP ")), (count, batch));
        assert_eq!(lab.brew("lab dup-count").await, format!("{count}\n"));
        let outboxes: serde_json::Value =
            serde_json::from_str(&lab.brew("outbox status --count --json").await).unwrap();
        assert_eq!((&outboxes[0]["published"], &outboxes[0]["pending"]), (&count.into(), &0.into()));
        // The second outbox is inventory-service's. Its events, one for each order, are still pending, because `lab
        // run-consumer` appended them after the publisher had exited.
        assert_eq!(outboxes[1]["pending"], count);
        assert!(outboxes[1]["oldest_pending_age_ms"].as_i64().unwrap() > 0);
        let topics: serde_json::Value = serde_json::from_str(&lab.brew("end-offsets --json").await).unwrap();
        let records: i64 =
            topics[0]["end_offsets"].as_array().unwrap().iter().filter_map(serde_json::Value::as_i64).sum();
        assert_eq!(records, count as i64 + batch as i64);
        let ends = lab.brew("lab end-offsets").await;
        assert_eq!(ends.lines().count(), 8);
        for total in ends.lines().skip(6) {
            assert!(total.ends_with(&format!(" {}", count + batch)), "{ends}");
        }
        lab.brew("local reset").await;
    }
}

/// The publisher crashes after it commits a Kafka transaction, but before it marks the rows. The next publisher must
/// not send that batch again.
#[tokio::test]
async fn exactly_once_delivery_survives_a_crash() {
    let lab = &Lab::for_shop().await;
    for step in ["local up", "lab db-init", "lab topic-create", "lab run-service"] {
        lab.brew(step).await;
    }
    let chaos = lab.brew("lab chaos-kill-publisher --delivery exactly-once").await;
    let sent = count_lines(&chaos, "PUB outbox_id=");
    assert_eq!((sent > 0, count_lines(&chaos, "CRASH ")), (true, 1), "{chaos}");
    assert_eq!(lab.brew("lab outbox-pending").await, "20\n");
    let run = lab.brew("lab run-publisher --delivery exactly-once").await;
    // The two runs may print fewer than 20 records in total. The publisher runs several Kafka transactions
    // concurrently. The crash can therefore happen after a transaction has committed but before its records are
    // printed.
    assert!(count_lines(&run, "PUB outbox_id=") + sent <= 20, "{run}");
    assert_eq!(lab.brew("lab outbox-pending").await, "0\n");
    let run = lab.brew("lab run-consumer").await;
    assert_eq!(run.lines().last(), Some("processed=20 inserted=20 skipped=0"));
    let ends = lab.brew("lab end-offsets").await;
    assert!(ends.lines().last().unwrap().ends_with(" 20"), "{ends}");
    lab.brew("local reset").await;
}

/// `brewctl dual-write` shows what goes wrong when a service writes to Postgres and Kafka without an outbox. The
/// command itself checks that the expected inconsistency appears.
#[tokio::test]
async fn dual_writes_lose_or_invent_events() {
    let lab = &Lab::for_shop().await;
    let stdout = lab.brew("dual-write kafka-first").await;
    assert!(
        stdout.contains("verify, after kafka-first: ") && stdout.contains("has no matching outbox row"),
        "{stdout}"
    );
    let stdout = lab.brew("dual-write db-first").await;
    assert!(
        stdout.contains("verify, after db-first: ")
            && stdout.contains("is marked as published but is not in Kafka"),
        "{stdout}"
    );
}
