//! Timers and follow-up events. `dev/system-tests/timers` has the races, the crashes and the publish modes.

use std::time::{Duration, SystemTime};

use brew_outbox::{Due, Event, append, cancel, schedule};
use outbox::timers;
use sea_orm::TransactionTrait;
use testkit::TestDatabase;

/// Fires the due timers, and returns the payloads in the outbox.
async fn fired(database: &TestDatabase) -> String {
    let client = database.client().await;
    while timers::fire(&client).await.unwrap() {}
    let payloads = "select coalesce(string_agg(payload::text, ' ' order by id), '') from outbox";
    client.query_one(payloads, &[]).await.unwrap().get(0)
}

#[tokio::test]
async fn timer_is_replaced_and_cancelled_with_its_callers_transaction() {
    let database = testkit::database(outbox::migrations("shop")).await;
    let topic = testkit::topic(&testkit::kafka(), None).await;
    database.execute("update outbox_control set binary_payloads = true").await;
    let mut client = database.client().await;
    let json = |number: u8| Event::json(&topic, "a", &number).unwrap();
    let now = Due::After(Duration::ZERO);
    let tx = client.transaction().await.unwrap();
    schedule(&tx, "later", Due::At(SystemTime::now() + Duration::from_secs(3600)), json(1)).await.unwrap();
    schedule(&tx, "cancelled", now, json(2)).await.unwrap();
    schedule(&tx, "replaced", now, json(3)).await.unwrap();
    schedule(&tx, "replaced", now, Event::bytes(&topic, "b", vec![0, 255], "a/b").header("traceparent", "t"))
        .await
        .unwrap();
    assert!(cancel(&tx, "cancelled").await.unwrap());
    tx.commit().await.unwrap();
    let tx = client.transaction().await.unwrap();
    assert!(cancel(&tx, "replaced").await.unwrap());
    schedule(&tx, "rolled back", now, json(4)).await.unwrap();
    tx.rollback().await.unwrap();
    let id = client
        .query_one("select event_id::text from outbox_timers where key = 'replaced'", &[])
        .await
        .unwrap();

    testkit::drain(&database.url, &testkit::kafka()).await;
    let [record] = &testkit::read(&topic).await[..] else { panic!("expected one record") };
    assert_eq!(record.payload, [0, 255]);
    assert_eq!([record.header("event-id"), record.header("traceparent")], [id.get(0), Some("t")]);
    assert!(!cancel(&client.transaction().await.unwrap(), "replaced").await.unwrap());
}

#[tokio::test]
async fn locked_aggregate_and_refused_timer_delay_only_their_own_later_timers() {
    let database = testkit::database(outbox::migrations("shop")).await;
    let timers = "alter table outbox add constraint refuse check (payload <> '3');
                  select outbox_schedule(n::text, now(), aggregate, 't', to_jsonb(n))
                    from unnest('{locked, bad, bad, bad, free, row, row}'::text[]) with ordinality as t (aggregate, n)";
    database.execute(timers).await;
    let writer = database.client().await;
    let lock = "begin; select outbox_append('locked', 't', '0'); select from outbox_timers where key = '6' for update";
    writer.batch_execute(lock).await.unwrap();
    assert_eq!(fired(&database).await, "2 5");
    assert!(timers::list(&writer, "3", 1).await.unwrap()[0].last_error.as_ref().unwrap().contains("refuse"));

    writer.batch_execute("commit; select outbox_cancel('3')").await.unwrap();
    assert_eq!(fired(&database).await, "0 2 5 1 4 6 7");
}

#[tokio::test]
async fn schedule_refuses_what_append_refuses() {
    let database = testkit::database(outbox::migrations("shop")).await;
    let client = database.client().await;
    for event in [
        "'', 't', '1'",
        "null, 't', '1'",
        "'a', 't t', '1'",
        "'a', 't', null",
        "'a', 't', to_jsonb(repeat('x', 966400))",
        "'a', 't', '1', repeat('x', 2500)",
        "'a', 't', '1', null, '[]'",
        "'a', 't', '1', null, jsonb_build_object('a', repeat('x', 17000))",
    ] {
        let appended = client.batch_execute(&format!("select outbox_append({event})")).await.unwrap_err();
        for call in ["outbox_schedule('k', now()", "outbox_follow_up('c', 'e'"] {
            let refused = client.batch_execute(&format!("select {call}, {event})")).await.unwrap_err();
            assert_eq!(refused.code(), appended.code(), "{call}, {event})");
        }
    }
}

#[tokio::test]
async fn replayed_follow_ups_get_the_same_ids_and_different_ones_do_not() {
    let database = testkit::database(outbox::migrations("shop")).await;
    let follow_ups = "select outbox_follow_up(consumer, cause, 'a', 't', to_jsonb(random()))
                        from (values ('c', '1'), ('c', '1'), ('c', '2'), ('d', '1')) causes (consumer, cause)";
    let client = database.client().await;
    for _ in 0..2 {
        client.batch_execute(follow_ups).await.unwrap();
        assert_eq!(database.number("select count(distinct event_id) from outbox").await, 4);
    }
}

#[tokio::test]
async fn follow_ups_get_the_ids_of_the_sql_functions_with_every_driver() {
    let database = testkit::database(outbox::migrations("shop")).await;
    let pool = database.application_pool().await;
    let mut client = database.client().await;
    let event = Event::json("t", "a", &1).unwrap().event_type("earned").header("tenant", "7");
    let event = event.in_schema("public").follow_up("c", "it's").unwrap();
    let now = Due::After(Duration::ZERO);

    let in_sql = "select outbox_follow_up('c', 'it''s', 'a', 't', '1', 'earned');
                  select outbox_schedule_follow_up('c', 'it''s', 'k', now(), 'a', 't', '1', 'earned')";
    database.execute(in_sql).await;
    fired(&database).await;

    let tx = client.transaction().await.unwrap();
    append(&tx, event.clone()).await.unwrap();
    schedule(&tx, "k", now, event.clone()).await.unwrap();
    tx.commit().await.unwrap();
    fired(&database).await;

    let tx = pool.begin().await.unwrap();
    append(&tx, event.clone()).await.unwrap();
    schedule(&tx, "k", now, event.clone()).await.unwrap();
    tx.commit().await.unwrap();
    fired(&database).await;

    let mut tx = pool.get_postgres_connection_pool().begin().await.unwrap();
    append(&mut tx, event.clone()).await.unwrap();
    schedule(&mut tx, "k", now, event).await.unwrap();
    tx.commit().await.unwrap();

    assert_eq!(fired(&database).await, ["1"; 8].join(" "));
    assert_eq!(database.number("select count(distinct event_id) from outbox").await, 2);
    assert_eq!(database.number("select count(*) from outbox where headers ->> 'tenant' = '7'").await, 6);
}

#[test]
fn follow_up_must_be_json() {
    for event in [Event::bytes("t", "a", b"1".to_vec(), "text/plain"), Event::tombstone("t", "a")] {
        assert!(matches!(event.follow_up("c", 1), Err(brew_outbox::Error::FollowUpIsNotJson)));
    }
}

#[tokio::test]
async fn many_refused_timers_do_not_starve_a_later_one() {
    let database = testkit::database(outbox::migrations("shop")).await;
    let timers = "alter table outbox add constraint refuse check (payload <> '0');
                  insert into outbox_timers (key, due_at, aggregate_id, topic, payload, retry_at)
                  select n, '2020-01-01', n, 't', '0', case when n > 100 then now() end from generate_series(1, 300) n;
                  select outbox_schedule('good', now(), 'good', 't', '1')";
    database.execute(timers).await;
    assert_eq!(fired(&database).await, "1");
}

#[tokio::test]
async fn timers_that_a_trigger_denies_do_not_block_the_retry_of_another() {
    let database = testkit::database(outbox::migrations("shop")).await;
    let timers = "
        create function deny() returns trigger language plpgsql as 'begin raise insufficient_privilege; end';
        create trigger deny after insert on outbox for each row when (new.payload = '0') execute function deny();
        insert into outbox_timers (key, due_at, aggregate_id, topic, payload, retry_at)
        select n, '2020-01-01', n % 10, 't', '0', case when n > 10 then date '2020-01-01' end
          from generate_series(1, 20) n;
        select outbox_schedule('good', now(), 'good', 't', '1');
        update outbox_timers set retry_at = now() where key = 'good'";
    database.execute(timers).await;
    assert_eq!(fired(&database).await, "");
    assert_eq!(fired(&database).await, "1");
}
