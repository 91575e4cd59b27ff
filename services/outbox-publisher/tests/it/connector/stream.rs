//! The stream publishes every captured table, without a row per event.

use crate::captured::Captured;

#[tokio::test]
async fn stream_publishes_the_inserts_of_every_captured_table_and_stores_no_row() {
    let fixture = Captured::new(
        "create table parts (like outbox including defaults, traceparent text) partition by list (aggregateid);
         create table parts_all partition of parts default;
         create table other (like outbox including defaults)",
    )
    .await;
    fixture.configure("table.include.list=public.outbox,public.parts.*");
    fixture.insert(1, &["a", "b"]).await;
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    fixture
        .execute(&format!(
            "insert into parts values (default, 'TOPIC', 'a', 'made', '3', '{trace}');
             insert into other values (default, 'TOPIC', 'a', 'made', to_jsonb(repeat('x', 70000000)));
             update outbox set payload = '0'; delete from outbox; truncate parts"
        ))
        .await;
    assert_eq!(fixture.published().await, "a=1 a=3 b=2");
    let records = fixture.records().await;
    assert!(records.iter().all(|record| record.header("event-id") == record.header("id")));
    assert!(records.iter().any(|record| record.header("traceparent") == Some(trace)));

    fixture
        .execute(
            "alter table outbox rename to journal; insert into journal values (default, 'TOPIC', \
     'b', '', '4')",
        )
        .await;
    assert_eq!(fixture.published().await, "a=1 a=3 b=2 b=4");
    assert_eq!(fixture.spilled().await, 0);
    for command in ["verify", "list", "find a", "republish --aggregate a --dry-run"] {
        let output = fixture.brewctl(command).await;
        assert!(output.contains("streamed events have no stored rows"), "{command}: {output}");
    }
}

#[tokio::test]
async fn replay_after_a_crash_gives_the_rows_of_one_copy_the_same_distinct_ids() {
    let fixture = Captured::new("alter table outbox drop id, add id integer").await;
    fixture.execute("copy outbox from program 'yes TOPIC,a,made,1,7 | head -3' (format csv)").await;
    assert!(!fixture.publisher(&[("FAILPOINTS", "relay-all-acked=return")]).ended().await.success());
    fixture.published().await;
    let records = fixture.records().await;
    let ids: std::collections::BTreeSet<_> =
        records.iter().map(|record| record.header("event-id").unwrap()).collect();
    assert!(records.len() > 3 && ids.len() == 3, "{records:?}");
}
