//! The watermark when an operator changes the id sequence.

use outbox::{ClaimLimits, Session, migrations};
use testkit::{TestDatabase, session_options, settle_all, until};

const ALL: ClaimLimits = ClaimLimits { max_shards: 64, max_rows: 1000 };

fn append(events: u32) -> String {
    format!("select outbox_append('a', 't', to_jsonb(n)) from generate_series(1, {events}) n")
}

/// Marks one batch and returns its payloads.
async fn publish(session: &mut Session) -> Vec<String> {
    let claim = session.claim_pending(0, ALL).await.unwrap();
    let payloads = claim.rows().unwrap().iter().map(|row| row.payload.to_owned()).collect();
    settle_all(claim).await;
    payloads
}

/// An outbox with six published rows and three rolled-back ids, and a session whose watermark has caught up.
async fn published() -> (TestDatabase, Session) {
    let database = testkit::database(migrations("shop")).await;
    let writes = format!("begin; {}; commit; begin; {}; rollback", append(6), append(3));
    database.client().await.batch_execute(&writes).await.unwrap();
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    until("the watermark", async || {
        publish(&mut session).await;
        session.pending_shards().await.unwrap();
        session.note_bound().await.unwrap();
        (database.number("select low from outbox_bound").await >= 6).then_some(())
    })
    .await;
    (database, session)
}

#[tokio::test]
async fn order_holds_and_status_counts_every_row_after_the_sequence_is_set_back() {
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
            assert_eq!(outbox::gauges(&mut client).await.unwrap().pending, 5, "{reset}");
            if publisher_restarts {
                session = Session::connect(&session_options(&database.url)).await.unwrap();
            }
            assert_eq!(publish(&mut session).await, ["1", "2", "3", "4", "5"], "{reset}");
        }
    }
}

#[tokio::test]
async fn the_watermark_does_not_pass_ids_that_a_writer_has_cached() {
    let (database, mut session) = published().await;
    let (slow, fast) = (database.client().await, database.client().await);
    slow.batch_execute("alter sequence outbox_id_seq cache 1000").await.unwrap();
    for _ in 0..50 {
        for writer in [&slow, &fast] {
            writer.batch_execute(&append(1)).await.unwrap();
            assert_eq!(publish(&mut session).await, ["1"]);
            session.pending_shards().await.unwrap();
        }
    }
}
