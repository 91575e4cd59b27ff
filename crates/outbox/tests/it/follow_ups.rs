//! The ids of follow-ups, which are a stored format.

use testkit::TestDatabase;
use tokio_postgres::Client;

/// Writes two equal follow-ups and a timer for each of the causes 1 and 2.
const FOLLOW_UPS: &str = "
    select outbox_follow_up('c', cause, 'a', 't', '1') from unnest('{1, 1, 2, 2}'::text[]) cause;
    select outbox_schedule_follow_up('c', cause, cause, now(), 'a', 't', '1') from unnest('{1, 2}'::text[]) cause";

/// A finished replay of the cause 1, with new follow-ups.
const REPLAY: &str = "
    with replay as (insert into inbox_replays (consumer, arguments, follow_up_salt, finished_at)
                    values ('c', '', gen_random_uuid(), now()) returning id)
    insert into inbox_replayed select inbox_event_uuid('1'), id from replay";

async fn without_migration_0033() -> TestDatabase {
    testkit::database_without_template(outbox::migrations("shop")[..32].to_vec()).await
}

/// Runs `sql` as `writer`, and takes the ids of the outbox's rows and then of its timers.
async fn ids_of(database: &TestDatabase, writer: &Client, sql: &str) -> Vec<String> {
    writer.batch_execute(sql).await.unwrap();
    let ids = "select array(select event_id::text from outbox order by id)
                      || array(select event_id::text from outbox_timers order by key)";
    let client = database.client().await;
    let ids = client.query_one(ids, &[]).await.unwrap().get(0);
    client.batch_execute("delete from outbox; delete from outbox_timers").await.unwrap();
    ids
}

#[tokio::test]
async fn follow_up_ids_change_only_for_the_causes_of_a_salted_replay() {
    let database = without_migration_0033().await;
    let (owner, writer) = (database.client().await, database.client().await);
    let role =
        "create role ROLE; grant insert, select (id) on outbox to ROLE; grant usage on outbox_id_seq to ROLE;
                grant select (key, aggregate_id), insert, delete on outbox_timers to ROLE; set role ROLE";
    writer.batch_execute(&role.replace("ROLE", database.name())).await.unwrap();
    let ids = async || ids_of(&database, &writer, FOLLOW_UPS).await;
    let released = ids().await;

    let inbox = inbox::migrations();
    for migrations in [&outbox::migrations("shop")[..], &inbox[..16], &inbox[..]] {
        outbox::install::install(&owner, migrations, None).await.unwrap();
        assert_eq!(ids().await, released);
    }

    let mut previous = released.clone();
    for _ in 0..2 {
        database.execute(REPLAY).await;
        let salted = ids().await;
        let is_new = salted.iter().map(|id| !released.contains(id) && !previous.contains(id));
        assert_eq!(Vec::from_iter(is_new), [true, true, false, false, true, false]);
        assert_ne!(salted[0], salted[1]);
        assert_eq!(ids().await, salted);
        previous = salted;
    }

    database.execute("drop table inbox_replays, inbox_replayed, inbox_renames").await;
    assert_eq!(ids().await, released);
}

#[tokio::test]
async fn follow_up_ids_ignore_an_inbox_in_another_schema() {
    let database = testkit::database(inbox::migrations()).await;
    let client = database.client().await;
    outbox::install::install(&client, &outbox::migrations("shop"), Some("brew")).await.unwrap();
    client.batch_execute("set search_path = public, brew").await.unwrap();

    client.batch_execute(FOLLOW_UPS).await.unwrap();
    database.execute(REPLAY).await;
    client.batch_execute(FOLLOW_UPS).await.unwrap();
    assert_eq!(database.number("select count(distinct event_id) from brew.outbox").await, 4);
}

#[tokio::test]
async fn follow_up_ids_of_a_long_transaction_are_numbered_as_before() {
    let many =
        "begin; select outbox_follow_up('c', (n % 700)::text, 'a', 't', '1') from generate_series(1, 1500) n;
                savepoint undone; select outbox_follow_up('c', '1', 'a', 't', '1'); rollback to undone;
                select outbox_follow_up('c', '1', 'a', 't', '1') from generate_series(1, 120)";
    let database = without_migration_0033().await;
    let client = database.client().await;
    let released = ids_of(&database, &client, &format!("{many}; commit")).await;

    // The migration arrives between two follow-ups of one transaction.
    let migration = &outbox::migrations("shop")[32].up;
    let upgraded = many.replace("savepoint undone;", &format!("{migration} savepoint undone;"));
    assert_eq!(ids_of(&database, &client, &format!("{upgraded}; commit")).await, released);

    // Each call reads and writes one of these settings, so their length decides its cost.
    client.batch_execute(many).await.unwrap();
    let longest = "select max(length(current_setting('brew.follow_ups_' || lpad(to_hex(n), 2, '0'), true)))
                     from generate_series(0, 255) n";
    assert!(client.query_one(longest, &[]).await.unwrap().get::<_, i32>(0) < 500);
    assert_eq!(ids_of(&database, &client, "commit").await, released);
}

#[tokio::test]
async fn follow_up_omits_its_cause_instead_of_exceeding_a_size_limit() {
    let database = testkit::database(outbox::migrations("shop")).await;
    let follow_ups = "
        select outbox_follow_up('c', '1', 'a', 't', '1');
        select outbox_follow_up('c', '2', 'a', 't', to_jsonb(repeat('x', 966350)));
        select outbox_follow_up('c', '3', 'a', 't', '1', null, jsonb_build_object('a', repeat('x', 16350)));
        select outbox_follow_up('c', repeat('4', 20000), 'a', 't', '1')";
    database.execute(follow_ups).await;
    assert_eq!(database.number("select sum((headers #>> '{outbox-cause, id}')::int) from outbox").await, 1);
}
