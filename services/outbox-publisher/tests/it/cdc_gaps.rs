//! CDC must publish all of the table's pending rows and no others. This must hold even if the replication stream omits
//! a row, or delivers a row before it is visible in the table.

use testkit::{Server, until};

use crate::{
    common::{Stage, terminate},
    support::SLOT,
};

const OMIT_TABLE: &str = "alter publication brew_outbox drop table outbox";
const ADD_TABLE: &str = "alter publication brew_outbox add table outbox";

async fn started() -> (Stage, testkit::Service) {
    let stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    stage.until_streaming().await;
    for _ in 0..2 {
        stage.append(10, 5).await;
        stage.until_published().await;
    }
    (stage, publisher)
}

#[tokio::test]
async fn cdc_keeps_events_in_order_if_the_publication_is_recreated_while_no_publisher_runs() {
    for remove in [OMIT_TABLE, "drop publication brew_outbox"] {
        let (stage, publisher) = started().await;
        terminate(publisher).await;
        stage.database.execute(remove).await;
        stage.append(10, 5).await;
        stage.database.execute("drop publication if exists brew_outbox").await;
        outbox::cdc::setup_stream(&stage.database.client().await).await.unwrap();
        stage.append(10, 5).await;
        assert_eq!(stage.finish([stage.publisher(&[])]).await.ids.len(), 40, "{remove}");
    }
}

#[tokio::test]
async fn cdc_keeps_events_in_order_if_the_publication_briefly_omits_the_outbox_table() {
    let (stage, publisher) = started().await;
    let insert = format!("select outbox_append('order-1', '{}', '{{}}')", stage.topic);
    stage.database.execute(&format!("{OMIT_TABLE}; {insert}; {ADD_TABLE}; {insert}")).await;
    assert_eq!(stage.finish([publisher]).await.ids.len(), 22);
}

#[tokio::test]
async fn cdc_publishes_a_row_after_its_published_at_column_is_reset_to_null() {
    let (stage, publisher) = started().await;
    let reset = format!(
        "insert into outbox (aggregate_id, topic, payload, published_at) values ('a', '{}', '1', now());
         update outbox set published_at = null where aggregate_id = 'a'",
        stage.topic
    );
    stage.database.execute(&reset).await;
    assert_eq!(stage.finish([publisher]).await.ids.len(), 21);
}

#[tokio::test]
async fn cdc_publishes_pending_rows_after_the_id_sequence_is_reset_below_their_ids() {
    let stage = Stage::polling(testkit::kafka()).await;
    stage.append(10, 5).await;
    stage.database.execute("update outbox set id = id + 100; alter sequence outbox_id_seq restart").await;
    testkit::stream(&stage.database).await;
    stage.drain().await;
    stage.assert_delivered().await;
}

#[tokio::test]
async fn cdc_does_not_send_an_event_while_its_commit_waits_for_synchronous_replication() {
    let Some(server) = Server::if_any().await else { return };
    let stage = Stage::cdc_in(server.database(outbox::migrations("shop")).await, testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    stage.append(1, 1).await;
    stage.until_published().await;
    let admin = stage.database.client().await;
    let wait_for = async |standby: &str| {
        admin
            .batch_execute(&format!("alter system set synchronous_standby_names = '{standby}'"))
            .await
            .unwrap();
        admin.batch_execute("select pg_reload_conf()").await.unwrap();
    };
    let append = |aggregate: &str| format!("select outbox_append('{aggregate}', '{}', '{{}}')", stage.topic);
    let keys =
        async || testkit::read(&stage.topic).await.into_iter().map(|record| record.key).collect::<Vec<_>>();

    wait_for("absent").await;
    // Run checkpoints to make the new setting take effect. The checkpointer process is what enables synchronous
    // replication, and it reloads its settings before it starts a checkpoint.
    admin.batch_execute("checkpoint").await.unwrap();
    admin.batch_execute("checkpoint").await.unwrap();
    let (writer, waiting) = (stage.database.client().await, append("waiting"));
    let observe = async {
        let waits =
            "select count(*) from pg_stat_activity where wait_event = 'SyncRep' and query ~ 'waiting'";
        until("the commit to wait", async || (stage.number(waits).await == 1).then_some(())).await;
        stage.database.execute(&format!("set synchronous_commit = local; {}", append("later"))).await;
        let later = async || Some(keys().await).filter(|keys| keys.contains(&b"later".to_vec()));
        let sent = until("a later commit that did not wait", later).await;
        wait_for("").await;
        sent
    };
    let (committed, sent) = tokio::join!(writer.batch_execute(&waiting), observe);
    committed.unwrap();
    assert!(!sent.contains(&b"waiting".to_vec()));
    assert_eq!(stage.finish([publisher]).await.ids.len(), 3);
}

#[tokio::test]
async fn cdc_publisher_advances_the_replication_slot_when_run_with_the_exit_when_drained_flag() {
    let stage = Stage::cdc(testkit::kafka()).await;
    for _ in 0..2 {
        stage.append(100, 10).await;
        stage.database.execute("checkpoint").await;
        let written = stage.number("select (pg_current_wal_flush_lsn() - '0/0')::bigint").await;
        stage.drain().await;
        let confirmed =
            format!("select (confirmed_flush_lsn - '0/0')::bigint from pg_replication_slots where {SLOT}");
        assert!(stage.number(&confirmed).await >= written);
    }
    stage.append(100, 10).await;
    assert_eq!(stage.finish([stage.publisher(&[])]).await.repeats, 0);
}

/// Postgres cannot decode the part of the WAL that was written while the publication did not exist.
#[tokio::test]
async fn cdc_recreates_the_replication_slot_if_postgres_cannot_decode_the_retained_wal() {
    let stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    stage.until_streaming().await;
    stage.append(300, 50).await;
    stage.until_published().await;
    terminate(publisher).await;
    let client = stage.database.client().await;
    client.batch_execute("drop publication brew_outbox").await.unwrap();
    stage.append(300, 50).await;
    outbox::cdc::setup_stream(&client).await.unwrap();
    let recreated_at = stage.number("select (pg_current_wal_lsn() - '0/0')::bigint").await;
    let publisher = stage.publisher(&[]);
    let advanced = format!(
        "select count(*) from pg_replication_slots
          where {SLOT} and active and confirmed_flush_lsn - '0/0' > {recreated_at}"
    );
    testkit::until("the slot to advance", async || {
        stage.append(1, 1).await;
        (stage.number(&advanced).await == 1).then_some(())
    })
    .await;
    stage.until_published().await;
    terminate(publisher).await;
    stage.assert_delivered().await;
}

/// An operator might insert rows that already have a `published_at` when restoring them from an archive.
#[tokio::test]
async fn cdc_does_not_send_a_row_that_is_inserted_with_published_at_already_set() {
    let stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    stage.until_streaming().await;
    // When a new publisher receives its first rows from the WAL, it queries the table to check that they are still
    // pending. Publish some rows now, so that the row under test is handled without that query.
    stage.append(100, 10).await;
    stage.until_published().await;
    let old = format!(
        "insert into outbox (aggregate_id, topic, payload, published_at) values ('old', '{}', '{{}}', now())",
        stage.topic
    );
    stage.database.client().await.batch_execute(&old).await.unwrap();
    stage.append(100, 10).await;
    stage.until_published().await;
    terminate(publisher).await;
    assert_eq!(testkit::history(&testkit::read(&stage.topic).await).ids.len(), 200);
}

/// The topic is created after the publisher has started. At first, the publisher's Kafka producer does not know the
/// topic, so the publisher reads the topic's rows from the table. This is called a sweep. Once the producer knows the
/// topic, new rows must be published from the WAL.
#[tokio::test]
async fn cdc_publishes_from_the_wal_to_a_topic_that_is_created_after_startup() {
    let mut stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    stage.until_streaming().await;
    stage.topic = testkit::topic(&stage.kafka, None).await;
    testkit::until("rows to be published without a sweep", async || {
        let swept = "select (swept_lsn - '0/0')::bigint from outbox_stream";
        let before = stage.number(swept).await;
        stage.append(10, 10).await;
        stage.until_published().await;
        (stage.number(swept).await == before).then_some(())
    })
    .await;
    terminate(publisher).await;
    assert_eq!(stage.assert_delivered().await.repeats, 0);
}
