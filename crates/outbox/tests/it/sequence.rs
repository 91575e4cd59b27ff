//! Tests that rows are still fetched and marked as published correctly after an operator changes the outbox's id
//! sequence. The *watermark* is the id above which a publisher looks for pending rows.

use outbox::{Session, migrations};
use testkit::{TestDatabase, session_options, settle_all, until};

use crate::claims::{ALL_ROWS, claim_pending, claim_shards};

fn append(events: u32) -> String {
    format!("select outbox_append('a', 't', to_jsonb(n)) from generate_series(1, {events}) n")
}

/// Claims one batch, marks all of its rows and returns their payloads.
async fn publish(session: &mut Session) -> Vec<String> {
    let claim = claim_pending(session, ALL_ROWS).await;
    let payloads = claim.rows().unwrap().iter().map(|row| row.payload.to_owned()).collect();
    settle_all(claim).await;
    payloads
}

/// Creates an outbox with six published rows. A rolled-back transaction has used up the next three ids. Returns the
/// database, and a session whose watermark has advanced past the published rows.
async fn published() -> (TestDatabase, Session) {
    let database = testkit::database(migrations("shop")).await;
    let writes = format!("begin; {}; commit; begin; {}; rollback", append(6), append(3));
    database.client().await.batch_execute(&writes).await.unwrap();
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    until("the watermark", async || {
        publish(&mut session).await;
        session.poll().await.unwrap();
        session.save_watermark().await.unwrap();
        (database.number("select low from outbox_bound").await >= 6).then_some(())
    })
    .await;
    (database, session)
}

/// Until the new rows are published, the metrics gauges must count them as pending.
#[tokio::test]
async fn new_rows_are_published_in_order_after_the_sequence_is_set_back() {
    for reset in [
        "select setval('outbox_id_seq', max(id)) from outbox",
        "delete from outbox where id > 3; select setval('outbox_id_seq', 3)",
        "select setval('outbox_id_seq', 3)",
        "delete from outbox; alter sequence outbox_id_seq restart",
    ] {
        for publisher_restarts in [false, true] {
            let (database, mut session) = published().await;
            let mut client = database.client().await;
            client.batch_execute(&format!("{reset}; {}", append(5))).await.unwrap();
            assert_eq!(outbox::admin::gauges(&mut client).await.unwrap().pending, 5, "{reset}");
            if publisher_restarts {
                session = Session::connect(&session_options(&database.url)).await.unwrap();
            }
            assert_eq!(publish(&mut session).await, ["1", "2", "3", "4", "5"], "{reset}");
        }
    }
}

#[tokio::test]
async fn watermark_does_not_advance_past_sequence_values_that_a_writer_has_cached() {
    let (database, mut session) = published().await;
    let (slow, fast) = (database.client().await, database.client().await);
    slow.batch_execute("alter sequence outbox_id_seq cache 1000").await.unwrap();
    for _ in 0..50 {
        for writer in [&slow, &fast] {
            writer.batch_execute(&append(1)).await.unwrap();
            assert_eq!(publish(&mut session).await, ["1"]);
            session.poll().await.unwrap();
        }
    }
}

/// Creates an outbox with three pending rows, whose ids are 1, 1 and 2. The second row belongs to `aggregate`, and the
/// other two belong to aggregate `a`.
async fn with_a_shared_id(aggregate: &str) -> (TestDatabase, Session) {
    let database = testkit::database(migrations("shop")).await;
    database.execute("select outbox_append('a', 't', '1'); alter sequence outbox_id_seq restart").await;
    database.execute(&format!("select outbox_append('{aggregate}', 't', '2')")).await;
    database.execute("select outbox_append('a', 't', '3')").await;
    let session = Session::connect(&session_options(&database.url)).await.unwrap();
    (database, session)
}

#[tokio::test]
async fn row_stays_pending_when_another_row_with_the_same_id_is_marked_as_published() {
    let (database, mut session) = with_a_shared_id("b").await;
    let shard = database.number("select min(shard)::bigint from outbox where aggregate_id = 'a'").await;
    assert_eq!(settle_all(claim_shards(&mut session, &[shard as i16], ALL_ROWS).await).await, 2);
    assert_eq!(publish(&mut session).await, ["2"]);
}

#[tokio::test]
async fn row_is_published_even_if_a_row_of_a_blocked_aggregate_has_the_same_id() {
    let (database, mut session) = with_a_shared_id("b").await;
    let block =
        "insert into outbox (id, aggregate_id, topic, payload, parked_at) values (0, 'a', 't', '0', now());
                 insert into outbox_blocked (aggregate_id, outbox_id, created_at, topic, reason)
                 values ('a', 0, now(), 't', 'too large')";
    database.execute(block).await;
    let shard = database.number("select min(shard)::bigint from outbox where aggregate_id = 'a'").await;
    settle_all(claim_shards(&mut session, &[shard as i16], ALL_ROWS).await).await;
    assert_eq!(database.number("select count(*) from outbox where held").await, 2);
    assert_eq!(publish(&mut session).await, ["2"]);
}

#[tokio::test]
async fn no_row_is_skipped_if_a_batch_ends_between_two_rows_with_the_same_id() {
    let (_database, mut session) = with_a_shared_id("a").await;
    settle_all(claim_pending(&mut session, 1).await).await;
    let every_shard: Vec<i16> = (0..64).collect();
    assert_eq!(claim_shards(&mut session, &every_shard, ALL_ROWS).await.len(), 2);
}

#[tokio::test]
async fn explain_and_redrive_commands_pick_the_parked_row_if_two_rows_have_the_same_id() {
    let (database, _) = with_a_shared_id("b").await;
    database.execute("update outbox set parked_at = now() where aggregate_id = 'b'").await;
    let (mut client, decider) = (database.client().await, database::Decider { who: "a test", why: "" });
    assert_eq!(outbox::admin::explain(&mut client, 1).await.unwrap().unwrap().state, "parked");
    let redriven =
        outbox::admin::decide(&mut client, outbox::admin::Action::Redrive, 1, decider, false).await.unwrap();
    assert_eq!(redriven.aggregate_id, "b");
}
