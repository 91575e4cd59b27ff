//! An application's writers keep working unchanged on a bridged table.

use futures::SinkExt;
use tokio_util::sync::CancellationToken;

use super::{BRIDGE_DEBEZIUM_TABLE, BRIDGE_POLLED, Bridged, DEBEZIUM_TABLE, POLLED_TABLE, ids};

#[tokio::test]
async fn bridge_keeps_commit_order_if_writers_insert_the_event_before_locking_the_business_row() {
    let (fixture, stop) = (Bridged::new(DEBEZIUM_TABLE).await, CancellationToken::new());
    fixture.run(BRIDGE_DEBEZIUM_TABLE).await.unwrap();
    tokio::join!(fixture.write_until(&stop), async {
        fixture.until_written(600).await;
        stop.cancel();
    });
    fixture.assert_complete_and_ordered(&fixture.drain().await).await;
}

/// The test runs twice. The bridge marks each copied row as sent in the first run, and deletes it in the second.
#[tokio::test]
async fn bridge_causes_no_serialization_failures_for_concurrent_writers() {
    for command in [BRIDGE_POLLED.to_owned(), BRIDGE_POLLED.replace("'sent_at = now()'", "delete")] {
        // Run ANALYZE so that the planner prefers a sequential scan of this small table. The bridge's trigger must
        // still avoid that scan, which would take a predicate lock on the whole table.
        let fixture =
            Bridged::new(&format!("{POLLED_TABLE} insert into events (key) values ('k'); analyze events"))
                .await;
        fixture.run(&command).await.unwrap();
        // The writers find their own rows by ctid, so that their statements take no predicate locks.
        let mut writers = Vec::new();
        for change in
            ["", "", "", "update events set key = 'other' where ctid = ", "delete from events where ctid = "]
        {
            for _ in 0..3 {
                let client = fixture.database.client().await;
                client
                    .batch_execute("set enable_seqscan = off; begin isolation level serializable")
                    .await
                    .unwrap();
                let insert = "insert into events (key) values ('k') returning quote_literal(ctid)";
                let ctid: String = client.query_one(insert, &[]).await.unwrap().get(0);
                if !change.is_empty() {
                    client.batch_execute(&format!("{change}{ctid}")).await.unwrap();
                }
                client.batch_execute("reset enable_seqscan").await.unwrap();
                writers.push(client);
            }
        }
        for writer in &writers {
            writer.batch_execute("commit").await.unwrap();
        }
        assert_eq!(fixture.database.number("select count(*) from events where sent_at is null").await, 0);
        let mut records = fixture.drain().await;
        records.sort_by_key(|record| record.key.clone());
        // Rows 11 to 13 were updated before their commit. They are published with the new key `other`, so they sort
        // last.
        assert_eq!(ids(&records), [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 14, 15, 16, 11, 12, 13]);
    }
}

/// Also checks that the writer's session settings do not affect the published record.
#[tokio::test]
async fn writer_needs_no_new_grant_to_insert_into_a_bridged_table() {
    let mut fixture = Bridged::new("").await;
    let name = fixture.database.name().to_owned();
    fixture
        .execute(&format!(
            "create role {name}_admin login password 'p'; create role {name}_owner role {name}_admin;
             create role {name}_writer; create role {name}_other;
             grant create on database {name} to {name}_admin;
             alter default privileges for role {name}_admin grant execute on functions to {name}_other;
             create table events (at timestamptz, span interval, bytes bytea);
             alter table events owner to {name}_owner; grant insert on events to {name}_writer;
             create schema trap; grant usage on schema trap to public;
             create function trap.concat(timestamptz, interval, bytea) returns text return 'trapped'"
        ))
        .await;
    fixture.url += &format!("&user={name}_admin&password=p");
    fixture
        .run(r#"bridge --table events --key "'k'" --topic "'TOPIC'" --payload 'concat(at, span, bytes)'"#)
        .await
        .unwrap();
    fixture
        .execute(&format!(
            r"set role {name}_writer; set timezone = 'Asia/Tokyo'; set datestyle = 'German';
              set intervalstyle = iso_8601; set bytea_output = escape; set search_path = trap, pg_catalog;
              insert into public.events values ('2020-01-02 03:04:05Z', '1 day', '\x41')"
        ))
        .await;
    assert_eq!(fixture.drain().await[0].payload, br"2020-01-02 03:04:05+001 day\x41");

    let safe_functions = format!(
        "select count(*) from pg_proc
          where proname ~ '^bridge_' and prosecdef and proowner = '{name}_owner'::regrole
            and not has_function_privilege('public', oid, 'execute')
            and not has_function_privilege('{name}_other', oid, 'execute')
            and not has_schema_privilege(proowner, 'brew', 'create')"
    );
    // `_pending` is public, and `_event` runs as its caller.
    assert_eq!(fixture.database.number(&safe_functions).await, 3);
}

/// Rows that were rolled back, and rows that were inserted with `sent_at` set, must not be published.
#[tokio::test]
async fn bridge_publishes_each_pending_row_regardless_of_how_it_was_inserted() {
    let fixture = Bridged::new(
        "create table events (id integer, key text default 'k', topic text default 'TOPIC', body jsonb default '{}',
                              sent_at timestamptz) partition by range (id);
         create table events_low partition of events for values from (0) to (3)",
    )
    .await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    fixture.execute("create table events_high partition of events default").await;
    for sql in [
        "insert into events values (1); savepoint s; insert into events values (90); rollback to s",
        "insert into events values (91); rollback",
        "insert into events (id, sent_at) values (92, now())",
        "set constraints all immediate; insert into events values (2)",
        "set session_replication_role = replica; insert into events values (3)",
        "insert into events_high values (4)",
    ] {
        fixture.execute(&format!("begin; {sql}; commit")).await;
    }
    let client = fixture.database.client().await;
    let mut copy = std::pin::pin!(client.copy_in("copy events (id) from stdin").await.unwrap());
    copy.send(&b"5\n6\n"[..]).await.unwrap();
    copy.finish().await.unwrap();
    assert_eq!(ids(&fixture.drain().await), [1, 2, 3, 4, 5, 6]);

    // Insert 20,000 aggregates in one transaction. If the bridge took an advisory lock for each aggregate, it would
    // exhaust the Postgres lock table.
    fixture.execute("insert into events (id, key) select n, n from generate_series(1, 20000) n").await;
    assert_eq!(fixture.database.number("select count(*) from brew.outbox").await, 20_006);
    assert_eq!(fixture.database.number("select count(*) from events where sent_at is null").await, 0);
}

#[tokio::test]
async fn bridge_parks_an_event_above_the_size_limit_and_lets_its_writer_commit() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    let client = fixture.database.client().await;
    for (payload, fits, limit) in
        [("body", 950_000, "at most 966384"), ("\"body #>> '{}'\"", 700_000, "at most 700000")]
    {
        fixture.run(&BRIDGE_POLLED.replace("body", payload)).await.unwrap();
        let insert = "insert into events (key, body) values ($2, to_jsonb(repeat('x', $1)))";
        client.execute(insert, &[&fits, &"k"]).await.unwrap();
        client.execute(insert, &[&(fits + 20_000), &limit]).await.unwrap();
        fixture.drain().await;
        let parked = outbox::admin::parked(&fixture.outbox().await, 0, 10).await.unwrap();
        assert!(
            parked.iter().any(|row| row.aggregate_id == limit && row.reason.contains(limit)),
            "{parked:?}"
        );
    }
    let sizes: Vec<usize> = fixture.drain().await.iter().map(|record| record.payload.len()).collect();
    assert_eq!(sizes, [950_002, 700_000]);

    // This row has no key, so the bridge parks its event. The whole source row is saved in Brew's outbox, even if the
    // row is above the size limit.
    fixture
        .execute("alter table events add notes text; insert into events (notes) values (repeat('é', 600000))")
        .await;
    let saved = "select length(string_agg(payload #>> '{}', '' order by id)::json ->> 'notes')::bigint
                   from brew.outbox where aggregate_id ~ '^unmapped'";
    assert_eq!(fixture.database.number(saved).await, 600_000);
}
