//! An event that cannot be sent at once goes to Brew's outbox, and holds back only its own key.

use tokio_util::sync::CancellationToken;

use crate::captured::Captured;

#[tokio::test]
async fn oversized_event_is_parked_with_its_keys_later_events_also_after_a_restart() {
    let fixture = Captured::new("alter table outbox alter aggregateid drop not null").await;
    fixture.insert(1, &["a"]).await;
    fixture
        .execute("insert into outbox values (default, 'TOPIC', 'a', '', to_jsonb(repeat('x', 7000000)))")
        .await;
    fixture.insert(2, &["a"]).await;
    // The other keys come later, because they would spill too if parking this row took long.
    assert_eq!(fixture.published().await, "a=1");
    fixture.execute(
            "insert into outbox values (default, 'no topic', null, '', '0'), (default, 'TOPIC', null, '', '0'),
                                       (default, 'TOPIC', 'c', '', to_jsonb(repeat('x', 990000)))",
        )
        .await;
    fixture.insert(3, &["b"]).await;
    assert_eq!(fixture.published().await, r#"=0 a=1 b=3 c=\"xxxxxxx"#);
    fixture.insert(4, &["a", "b"]).await;
    assert_eq!(fixture.published().await, r#"=0 a=1 b=3 b=5 c=\"xxxxxxx"#);
    assert_eq!(fixture.spilled().await, 4);

    fixture.brewctl("discard 1 --why large").await;
    fixture.insert(6, &["a"]).await;
    assert_eq!(fixture.published().await, r#"=0 a=1 a=2 a=4 a=6 b=3 b=5 c=\"xxxxxxx"#);
}

#[tokio::test]
async fn oversized_event_holds_back_no_other_key_of_its_transaction() {
    let fixture = Captured::new("").await;
    let insert = "insert into outbox values (default, 'TOPIC', 'b', '', '1'),
        (default, 'TOPIC', 'a', '', to_jsonb(repeat('x', 1500000))),
        (default, 'TOPIC', 'a', '', '2'), (default, 'TOPIC', 'b', '', '3')";
    fixture.execute(insert).await;
    assert_eq!(fixture.published().await, "b=1 b=3");
}

#[tokio::test]
async fn redrive_maps_a_row_again_and_keeps_the_order_even_if_its_key_was_unknown() {
    let fixture = Captured::new("").await;
    fixture.insert(1, &["a"]).await;
    assert_eq!(fixture.published().await, "a=1");
    fixture.execute("alter table outbox rename aggregateid to key").await;
    fixture.insert(2, &["a", "b"]).await;
    assert_eq!(fixture.published().await, "a=1");
    assert!(fixture.command("doctor").await.unwrap_err().contains("correct the mapping"));

    fixture.configure("@table.field.event.key=key");
    fixture.insert(4, &["b", "a"]).await;
    assert_eq!(fixture.published().await, "a=1");
    fixture.brewctl("redrive 1 --why corrected").await;
    assert_eq!(fixture.published().await, "a=1 a=2 a=5 b=3 b=4");
    fixture.command("doctor").await.unwrap();
}

#[tokio::test]
async fn paused_stream_advances_the_slot_and_stops_spilling_after_it_resumes() {
    let fixture = Captured::new("").await;
    let _publishers = [fixture.publisher(&[]), fixture.publisher(&[])];
    let stop = CancellationToken::new();
    fixture.until_confirmed().await;
    fixture.brewctl("pause --why test").await;
    let resume = async {
        fixture.until_written(50).await;
        fixture.until_confirmed().await;
        assert_eq!(fixture.records().await, []);
        // This is the condition with which version 1.1.0 locks shards, in either of its modes.
        assert_eq!(
            fixture
                .database
                .number("select count(*) from brew.outbox_shard where streamed in (true, false)")
                .await,
            0
        );
        fixture.brewctl("resume").await;
        fixture.until_true("(select max(created_at) from brew.outbox) < now() - interval '1 s'").await;
        stop.cancel();
    };
    tokio::join!(fixture.write_until(&stop), resume);
    fixture.assert_delivered().await;
    assert!(fixture.brewctl("status").await.contains("streaming"));
}

#[tokio::test]
async fn writer_cannot_use_the_spills_header_to_exceed_the_size_limit() {
    let database = testkit::database(outbox::migrations("shop")).await;
    let append = format!(
        r#"create role {role}; grant all on outbox, outbox_id_seq to {role}; set role {role};
           select outbox_append('a', 'orders', to_jsonb(repeat('x', 990000)), null, '{{"outbox-spilled": "record"}}')"#,
        role = database.name()
    );
    let error = database.client().await.batch_execute(&append).await.unwrap_err();
    assert_eq!(error.as_db_error().unwrap().constraint(), Some("outbox_payload_size"));
}
