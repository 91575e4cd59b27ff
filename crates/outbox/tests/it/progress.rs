//! Tests of old progress records. In exactly-once delivery, a publisher writes a progress record to Kafka for each
//! batch that it sends. The record lists the batch's rows. An *old* progress record is one from before version 1.1.0.
//! It has outbox ids but no event ids.

use outbox::{Session, migrations};
use serde_json::json;
use testkit::session_options;
use time::macros::datetime;

/// The rows must match both the record's ids and its range of `created_at` values.
#[tokio::test]
async fn old_progress_record_marks_rows_as_published_only_on_an_exact_match() {
    let database = testkit::database(migrations("shop")).await;
    let rows = "insert into outbox (aggregate_id, topic, payload, created_at) values
        ('a', 't', '1', '2026-01-01 00:00:00.000001'), ('a', 't', '2', '2026-01-01 00:00:00.000002'),
        ('a', 't', '3', '2026-01-01')";
    database.execute(rows).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let at = |micros: i64| datetime!(2026-01-01 00:00 UTC).unix_timestamp() * 1_000_000 + micros;
    for (case, ids, first, last, marked) in [
        ("a wider range", vec![1, 2], 1, 9, 0),
        ("an id that is missing here", vec![1, 2, 4], 1, 2, 0),
        ("rounded timestamps", vec![3], 0, 0, 0),
        ("the same batch", vec![2, 1], 1, 2, 2),
    ] {
        let record = json!({ "ids": ids, "first_us": at(first), "last_us": at(last) });
        let record = serde_json::from_value(record).unwrap();
        assert_eq!(session.mark_progress(0, None, &[record], 1).await.unwrap().marked, marked, "{case}");
    }
}
