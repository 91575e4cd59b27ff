//! Tests how a session detects a *quiet* outbox. An outbox is quiet if no new row can appear until its id sequence
//! changes. A relay may stop polling an outbox only while the outbox is quiet.

use outbox::{
    Session,
    shared::{Sequence, moved_sequences},
};
use testkit::{session_options, until};

const INSERT: &str = "insert into outbox (aggregate_id, topic, payload) values ('a', 't', '{}')";

async fn until_quiet(session: &mut Session) -> Sequence {
    until("the outbox to be quiet", async || session.poll().await.map(|_| session.quiet_at()).unwrap()).await
}

#[tokio::test]
async fn outbox_is_not_quiet_while_an_open_transaction_has_an_uncommitted_row() {
    let database = testkit::database(outbox::migrations("shop")).await;
    let (writer, unrelated) = (database.client().await, database.client().await);
    unrelated.batch_execute("begin; select pg_current_xact_id()").await.unwrap();
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let mut before = until_quiet(&mut session).await;
    for end in ["rollback", "commit"] {
        writer.batch_execute(&format!("begin; {INSERT}")).await.unwrap();
        assert_eq!(moved_sequences(&database.client().await, &[before]).await.unwrap(), [true]);
        // After a short delay, the session starts to ignore open transactions that have not written to the outbox. Keep
        // polling for longer than that delay, to check that the session does not ignore the writer.
        let mut pace = tokio::time::interval(std::time::Duration::from_millis(20));
        for _ in 0..10 {
            pace.tick().await;
            assert_eq!((session.poll().await.unwrap().oldest_id, session.quiet_at()), (None, None));
        }
        writer.batch_execute(end).await.unwrap();
        if end == "rollback" {
            before = until_quiet(&mut session).await;
        }
    }
    assert_eq!((session.poll().await.unwrap().oldest_id, session.quiet_at()), (Some(2), None));
}

#[tokio::test]
async fn locked_or_dropped_sequence_is_reported_as_changed_without_affecting_other_sequences() {
    let database = testkit::database(Vec::new()).await;
    let (client, mut sequences) = (database.client().await, Vec::new());
    for schema in ["idle", "written", "locked", "dropped"] {
        outbox::install::install(&client, &outbox::migrations(schema), Some(schema)).await.unwrap();
        let options = session_options(&format!("{}?schema={schema}", database.url));
        sequences.push(until_quiet(&mut Session::connect(&options).await.unwrap()).await);
    }
    assert_eq!(moved_sequences(&client, &sequences).await.unwrap(), [false; 4]);
    database.execute("select written.outbox_append('a', 't', '{}'); drop schema dropped cascade").await;
    let locker = database.client().await;
    locker.batch_execute("begin; alter sequence locked.outbox_id_seq cache 1").await.unwrap();
    assert_eq!(moved_sequences(&client, &sequences).await.unwrap(), [false, true, true, true]);
}

/// A watermark is the id above which a session looks for pending rows. The newest id that the session saw in the old
/// outbox is 5. The new outbox has no row with that id, and its sequence is already at 10. The session therefore sees
/// no reused id, but must still detect that the outbox was replaced.
#[tokio::test]
async fn watermarks_are_discarded_if_the_outbox_is_dropped_and_created_again() {
    let database = testkit::database(Vec::new()).await;
    let client = database.client().await;
    let install =
        async || outbox::install::install(&client, &outbox::migrations("t"), Some("t")).await.unwrap();
    let append = |rows| format!("select t.outbox_append('a', 't', '1') from generate_series(1, {rows})");
    install().await;
    database.execute(&format!("{}; update t.outbox set published_at = now()", append(5))).await;
    let mut session =
        Session::connect(&session_options(&format!("{}?schema=t", database.url))).await.unwrap();
    until_quiet(&mut session).await;

    database.execute("drop schema t cascade").await;
    install().await;
    database.execute(&format!("{}; select setval('t.outbox_id_seq', 10)", append(2))).await;
    session.save_watermark().await.unwrap();
    assert_eq!(session.poll().await.unwrap().oldest_id, Some(1));
}
