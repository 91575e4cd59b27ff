//! The stream publishes every captured table, without a row per event.

use testkit::{Server, TestDatabase};

use crate::{captured::Captured, common::Stage};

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

#[tokio::test]
async fn unconvertible_byte_parks_at_most_its_own_row() {
    for encoding in ["sql_ascii", "win1252"] {
        let database = testkit::database_encoded(encoding, Vec::new()).await;
        let tables = "create table notes (body text); alter table outbox rename aggregateid to clé";
        let fixture = Captured::on(database, testkit::kafka(), tables).await;
        fixture.configure(r"@table.field.event.key=cl\u00e9");
        let bad = r"convert_from('\x81', getdatabaseencoding())";
        fixture
            .execute(&format!(
                "insert into notes values ({bad});
                 insert into outbox values (default, 'TOPIC', 'a', '', to_jsonb({bad})),
                     (default, 'TOPIC', 'b', {bad}, '1'), (default, 'TOPIC', 'é', '', '2')"
            ))
            .await;

        assert_eq!(fixture.published().await, r"b=1 \xc3\xa9=2", "{encoding}");
        let kept = "select count(*) from brew.outbox where parked_at is not null and payload::text ~ 'x81'";
        assert_eq!(fixture.database.number(kept).await, 1);
    }
}

/// The last event is never visible, so the stream cannot reach the end of the WAL.
#[tokio::test]
async fn slot_advances_before_the_backlog_has_ended() {
    let Some(server) = Server::if_any().await else { return };
    let fixture = Captured::on(server.database(Vec::new()).await, testkit::kafka(), "").await;
    fixture.published().await;
    fixture.insert(1, &["a"]).await;
    let first = fixture.database.number("select (pg_current_wal_lsn() - '0/0')::bigint").await;
    fixture.insert(2, &["a"; 3]).await;
    set_standby_names(&fixture.database, "absent").await;

    let observe = async {
        fixture.until_true("exists (select from pg_stat_activity where wait_event = 'SyncRep')").await;
        let _publisher = fixture.publisher(&[("BREW__RELAY__BATCH_SIZE", "1")]);
        fixture
            .until_true(&format!("(select confirmed_flush_lsn - '0/0' from pg_replication_slots) > {first}"))
            .await;
        set_standby_names(&fixture.database, "").await;
    };
    tokio::join!(fixture.insert(5, &["a"]), observe);
}

#[tokio::test]
async fn no_stream_stays_a_synchronous_standby() {
    let Some(mut server) = Server::if_any().await else { return };
    server.add_standby(false).await;
    let fixture = Captured::on(server.database(Vec::new()).await, testkit::kafka(), "").await;
    let cdc = Stage::cdc_in(server.database(outbox::migrations("shop")).await, testkit::kafka()).await;
    let _publishers = [fixture.publisher(&[]), cdc.publisher(&[])];
    let candidates = "(select count(flush_lsn) from pg_stat_replication where application_name <> 'standby')";
    fixture.until_true(&format!("{candidates} = 2")).await;

    set_standby_names(&fixture.database, "*").await;
    fixture.until_true(&format!("{candidates} = 0")).await;
    fixture.insert(1, &["a"]).await;
    cdc.append(1, 1).await;
    cdc.until_published().await;
    fixture.until_confirmed().await;

    assert_eq!(fixture.records().await.len(), 1);
    assert_eq!(fixture.database.number(&format!("select {candidates}")).await, 0);
    assert!(fixture.command("doctor").await.unwrap().contains("synchronous_standby_names"));
    assert!(fixture.command("--dry-run").await.unwrap_err().contains("synchronous_standby_names"));
    assert!(cdc.doctor(&[]).await.unwrap_err().contains("synchronous_standby_names"));
}

/// The checkpointer applies this setting, and reloads it before a checkpoint.
async fn set_standby_names(database: &TestDatabase, names: &str) {
    let set = format!("alter system set synchronous_standby_names = '{names}'");
    for statement in [&set, "select pg_reload_conf()", "checkpoint", "checkpoint"] {
        database.execute(statement).await;
    }
}
