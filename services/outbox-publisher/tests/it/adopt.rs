//! `migrate --adopt` takes over an existing outbox table.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use testkit::{Service, TestDatabase, history, until};
use tokio_util::sync::CancellationToken;

use crate::{
    bridged::Bridged,
    common::PROGRAM,
    support::{OLD_TABLE, run},
};

async fn old_outbox(sql: &str) -> TestDatabase {
    let database = testkit::database(Vec::new()).await;
    database.client().await.batch_execute(&format!("{OLD_TABLE}{sql}")).await.unwrap();
    database
}

/// Acts as a writer: inserts a row every 10 ms, reusing one prepared statement, until `stop` is cancelled. Returns the
/// ids of the inserted rows. An insert fails if it waits two seconds for a lock.
async fn write(
    database: &TestDatabase,
    role: &str,
    aggregate: &str,
    topic: &str,
    stop: &CancellationToken,
) -> Vec<i64> {
    let client = database.client().await;
    client.batch_execute(&format!("set role {role}; set lock_timeout = '2s'")).await.unwrap();
    let insert = "insert into outbox (aggregate_id, topic, payload) values ($1, $2, '{}') returning id";
    let insert = client.prepare(insert).await.unwrap();
    let (mut ids, mut pace) = (Vec::new(), tokio::time::interval(Duration::from_millis(10)));
    while stop.run_until_cancelled(pace.tick()).await.is_some() {
        ids.push(client.query_one(&insert, &[&aggregate, &topic]).await.unwrap().get(0));
    }
    assert!(ids.is_sorted());
    ids
}

/// The first run of `migrate --adopt` is interrupted, and a second run finishes the adoption.
#[tokio::test]
async fn adoption_keeps_a_million_rows_intact_while_writers_keep_inserting() {
    let (topic, role) =
        (testkit::topic(&testkit::kafka(), None).await, format!("writer_{}", fastrand::u64(..)));
    let database = old_outbox(&format!(
        "insert into outbox (aggregate_id, topic, payload, created_at, published_at)
         select 'a' || n % 7, '{topic}', to_jsonb(n), now() - (1000000 - n) * interval '1 minute',
                case when n % 1000 > 0 then now() end
           from generate_series(1, 1000000) n;
         create role {role};
         grant insert, select (id) on outbox to {role};
         grant usage on outbox_id_seq to {role}"
    ))
    .await;
    let (client, stop) = (database.client().await, CancellationToken::new());
    let adopt = async {
        let interrupted = Service::start(
            PROGRAM,
            &["migrate", "--adopt", "--writers-lock-first"],
            &[("DATABASE_URL", &database.url)],
        );
        until("a copied batch", async || {
            client.query_one("select from brew_adopt.outbox limit 1", &[]).await.ok()
        })
        .await;
        drop(interrupted);
        // Update one row and delete another. The interrupted adoption has already copied both rows. The second adoption
        // must pick up both changes.
        let changes =
            "update outbox set published_at = now() where id = 1000; delete from outbox where id = 2000";
        client.batch_execute(changes).await.unwrap();
        run(&database.url, "migrate --adopt --writers-lock-first").await.unwrap();
        let new_rows = "
            select count(distinct aggregate_id) from outbox where id > (select max(id) from outbox_before_adoption)";
        until("writes to the new table", async || (database.number(new_rows).await == 3).then_some(())).await;
        stop.cancel();
    };
    let writers =
        join_all(["a0", "a1", "a2"].map(|aggregate| write(&database, &role, aggregate, &topic, &stop)));
    let (written, ()) = tokio::join!(writers, adopt);

    let checksum = async |table| {
        database
            .number(&format!(
                "select sum(hashtext((id, aggregate_id, topic, payload, created_at, published_at)::text))
               from {table} where id <= (select max(id) from outbox_before_adoption)"
            ))
            .await
    };
    assert_eq!(checksum("outbox").await, checksum("outbox_before_adoption").await);
    let appended = database.number(&format!("select outbox_append('a0', '{topic}', '{{}}')")).await;
    assert!(run(&database.url, "migrate --adopt").await.unwrap().contains("already"));
    run(&database.url, "--exit-when-drained").await.unwrap();

    let expected: BTreeSet<i64> =
        (3000..=1_000_000).step_by(1000).chain(written.concat()).chain([appended]).collect();
    let history = history(&testkit::read(&topic).await);
    assert_eq!(history.ids.symmetric_difference(&expected).count(), 0);
    assert_eq!((history.out_of_order().len(), history.repeats), (0, 0));
}

#[tokio::test]
async fn adoption_of_an_unsuitable_table_fails_with_the_reason_and_creates_no_tables() {
    for (change, difference) in [
        ("alter table outbox add tenant text", "column tenant is not one of the six"),
        ("alter table outbox drop topic", "column topic is missing"),
        ("alter table outbox alter payload type text", "column payload is text instead of jsonb"),
        ("alter table outbox drop constraint outbox_pkey", "the primary key is not id"),
        ("create view late as table outbox", "view late depends on it"),
        ("create table sent (id bigint references outbox)", "sent_id_fkey"),
        ("create table outbox_control ()", "already has outbox_control"),
        ("insert into outbox values (7, 'a', 't', '1', 'infinity')", "row 7 has a created_at"),
        ("create publication dbz for all tables", "publication dbz"),
        ("alter sequence outbox_id_seq increment 50", "increments by 50"),
        ("create function outbox_append(text) returns int return 1", "function outbox_append(text)"),
        ("drop table outbox", "there is no table"),
    ] {
        let database = old_outbox("").await;
        assert!(
            run(&database.url, "migrate --adopt --writers-lock-first --dry-run")
                .await
                .unwrap()
                .contains("would adopt 0 rows")
        );
        database.client().await.batch_execute(change).await.unwrap();
        let error = run(&database.url, "migrate --adopt --writers-lock-first").await.unwrap_err();
        assert!(error.contains(difference), "{change}: {error}");
        assert_eq!(database.number("select count(*) from pg_class where relname = 'outbox_shard'").await, 0);
    }
}

/// Also checks that `migrate --adopt` works for a table owner who is not a superuser.
#[tokio::test]
async fn partition_maintenance_keeps_adopted_rows_until_an_operator_allows_their_deletion() {
    let database =
        old_outbox("insert into outbox values (1, 'a', 't', '1', '2020-01-01', '2020-01-01')").await;
    let (mut client, owner) = (database.client().await, database.url.rsplit('/').next().unwrap());
    let own = format!(
        "create role {owner} login password 'p';
         alter database {owner} owner to {owner};
         alter table outbox owner to {owner}"
    );
    client.batch_execute(&own).await.unwrap();
    let url = format!("{}?user={owner}&password=p", database.url);
    run(&url, "migrate --adopt --writers-lock-first").await.unwrap();
    // A rollout that repeats the command needs no confirmation.
    assert!(run(&url, "migrate --adopt").await.unwrap().contains("already Brew's"));

    let timeout = Duration::from_secs(10);
    let options = outbox::maintenance::MaintenanceOptions {
        days_ahead: 2,
        retention: Some(Duration::ZERO),
        lock_timeout: timeout,
        max_lock_timeout: Duration::ZERO,
        utc_hour: None,
        statement_timeout: timeout,
    };
    assert_eq!(outbox::maintenance::maintain_partitions(&mut client, options).await.unwrap().pruned, []);
    outbox::install::adopt::allow_pruning(&mut client, database::Decider { who: "a test", why: "archived" })
        .await
        .unwrap();
    assert_eq!(outbox::maintenance::maintain_partitions(&mut client, options).await.unwrap().pruned[0].1, 1);
}

/// Like Hibernate, each writer inserts its event before it locks the business row.
#[tokio::test]
async fn unconfirmed_adoption_changes_nothing_and_prints_a_bridge_that_keeps_the_commit_order() {
    let insert = |value: u32| {
        format!("insert into outbox (aggregate_id, topic, payload) values ('tea', 'TOPIC', '{value}');")
    };
    let tables = format!("{OLD_TABLE} create table prices as select 0 as value; {}", insert(0));
    let mut fixture = Bridged::new(&tables).await;
    let url_with_schema = std::mem::replace(&mut fixture.url, fixture.database.url.clone());

    let refusal = fixture.run("migrate --adopt --name prices").await.unwrap_err();
    assert!(refusal.contains("--writers-lock-first"), "{refusal}");
    assert_eq!(
        fixture.database.number("select count(*) from pg_class where relname = 'outbox_shard'").await,
        0
    );

    let preview =
        refusal.lines().find_map(|line| line.trim().strip_prefix("outbox-publisher ")).expect(&refusal);
    assert!(fixture.run(preview).await.unwrap().contains("would bridge public.outbox"));
    fixture.run(preview.strip_suffix(" --dry-run").unwrap()).await.unwrap();

    let slow_writer = fixture.database.client().await;
    slow_writer
        .batch_execute(&format!("begin; {}", insert(2).replace("TOPIC", &fixture.topic)))
        .await
        .unwrap();
    fixture.execute(&format!("{} update prices set value = 1", insert(1))).await;
    slow_writer.batch_execute("update prices set value = 2; commit").await.unwrap();

    fixture.url = url_with_schema;
    let records = fixture.drain().await;
    assert_eq!(records[0].header("outbox-source"), Some("prices"));
    assert_eq!(Vec::from_iter(records.into_iter().flat_map(|record| record.payload)), b"012");
}
