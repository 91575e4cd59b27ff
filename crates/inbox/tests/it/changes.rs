//! What the SQL functions and the pruners make of replays and renames.

use std::time::Duration;

use inbox::{
    Session,
    changes::{StopReason, stop_reason, stop_reason_on_pool},
    migrations, prune,
};
use testkit::TestDatabase;
use tokio_postgres::Client;

const DAY: Duration = Duration::from_secs(24 * 3600);
const UNFINISHED_REPLAY: &str =
    "insert into inbox_replays (consumer, arguments) values ('c', '--since 2027-01-01')";

/// Changes the inbox as a finished replay of `events` does. `salt` is an SQL expression, and `events` an array.
async fn replay(database: &TestDatabase, consumer: &str, salt: &str, events: &str) {
    let sql = format!(
        "with replay as (insert into inbox_replays (consumer, arguments, follow_up_salt, finished_at)
                         values ('{consumer}', '', {salt}, now()) returning id)
         insert into inbox_replayed select inbox_event_uuid(event), id from replay, unnest('{events}'::text[]) event;
         delete from processed_outbox_ids
          where consumer = '{consumer}' and event_id in (select inbox_event_uuid(unnest('{events}'::text[])))"
    );
    database.execute(&sql).await;
}

async fn text(client: &Client, expression: &str) -> String {
    client.query_one(&format!("select concat({expression})"), &[]).await.unwrap().get(0)
}

async fn awaited(database: &TestDatabase) -> i64 {
    database.number("select count(*) from inbox_awaiting_replay('c')").await
}

/// Connects as a new role with `grants`, in which `ROLE` stands for its name.
async fn with_grants(database: &TestDatabase, grants: &str) -> Client {
    let client = database.client().await;
    let sql = format!("create role ROLE; {grants}; set role ROLE").replace("ROLE", database.name());
    client.batch_execute(&sql).await.unwrap();
    client
}

#[tokio::test]
async fn replay_functions_see_only_the_finished_replays_of_their_consumer() {
    let database = testkit::database(migrations()).await;
    let client = with_grants(&database, "alter table inbox_replays enable row level security").await;
    let answer = async |event: &str| {
        text(&client, &format!("inbox_is_replay('c', '{event}'), inbox_follow_up_salt('c', '{event}')")).await
    };
    assert_eq!(answer("1").await, "f");

    replay(&database, "c", "'old'", "{1, 2}").await;
    replay(&database, "c", "'new'", "{2}").await;
    replay(&database, "c", "null", "{1, 3}").await;
    replay(&database, "other", "'other'", "{1, 4}").await;
    database.execute(UNFINISHED_REPLAY).await;
    database
        .execute("insert into inbox_replayed select inbox_event_uuid('5'), max(id) from inbox_replays")
        .await;

    let uuid = inbox::event_uuid("2").to_string();
    for (event, expected) in
        [("1", "told"), ("2", "tnew"), (&uuid, "tnew"), ("3", "t"), ("4", "f"), ("5", "f")]
    {
        assert_eq!(answer(event).await, expected, "{event}");
    }
    assert_eq!(awaited(&database).await, 3);
    database.execute("select inbox_accept('c', '1'), inbox_accept('other', '2')").await;
    assert_eq!(awaited(&database).await, 2);
}

#[tokio::test]
async fn replay_functions_follow_a_renamed_schema_and_ignore_overloads_in_it() {
    let database = testkit::database(migrations()).await;
    replay(&database, "c", "'salt'", "{1}").await;
    database.execute(UNFINISHED_REPLAY).await;
    let change = "create function convert_to(text, text) returns bytea language plpgsql
                      as 'begin raise ''called''; end';
                  alter schema public rename to \"New Home\"; set search_path = ''";
    let client = database.client().await;
    client.batch_execute(change).await.unwrap();

    let calls = "home.inbox_is_replay('c', '1'), home.inbox_follow_up_salt('c', '1'),
                 (select count(*) from home.inbox_awaiting_replay('c')),
                 (select count(*) from home.inbox_stop_reason('c')), current_setting('search_path')";
    assert_eq!(text(&client, &calls.replace("home", "\"New Home\"")).await, "tsalt11\"\"");
}

#[tokio::test]
async fn replay_functions_fail_only_if_their_owner_cannot_read_a_used_table() {
    let database = testkit::database(migrations()).await;
    let change =
        "alter function inbox_is_replay owner to ROLE; alter function inbox_stop_reason owner to ROLE";
    let client = with_grants(&database, change).await;
    assert_eq!(text(&client, "inbox_is_replay('c', '1')").await, "f");
    assert_eq!(stop_reason(Session::new(&client, "c")).await.unwrap(), None);

    database.execute(UNFINISHED_REPLAY).await;
    client.batch_execute("select inbox_is_replay('c', '1')").await.unwrap_err();
    stop_reason(Session::new(&client, "c")).await.unwrap_err();
}

#[tokio::test]
async fn stop_reason_follows_a_replay_a_rename_and_its_reversal() {
    let database = testkit::database(migrations()).await;
    let (client, pool) = (with_grants(&database, "").await, database.pool().await);
    let reason = async |consumer: &str| {
        let reason = stop_reason(Session::new(&client, consumer)).await.unwrap();
        assert_eq!(stop_reason_on_pool(&pool, consumer).await.unwrap(), reason);
        reason
    };

    database.execute(UNFINISHED_REPLAY).await;
    let message = reason("c").await.unwrap().to_string();
    assert!(message.ends_with("`brewctl inbox replay --of c --since 2027-01-01 --why REASON`"), "{message}");
    assert_eq!(reason("d").await, None);
    database.execute("update inbox_replays set finished_at = now()").await;
    assert_eq!(reason("c").await, None);

    database
        .execute("insert into inbox_renames (old_name, new_name, consumer_group) values ('c', 'd', 'a b')")
        .await;
    for name in ["c", "d"] {
        let message = reason(name).await.unwrap().to_string();
        assert!(message.ends_with("`brewctl inbox rename d --of c --group 'a b'`"), "{message}");
    }

    let renamed =
        |old: &str, new: &str| Some(StopReason::Renamed { old_name: old.into(), new_name: new.into() });
    database.execute("update inbox_renames set finished_at = now()").await;
    assert_eq!((reason("c").await, reason("d").await), (renamed("c", "d"), None));
    database
        .execute("insert into inbox_renames (old_name, new_name, finished_at) values ('d', 'c', now())")
        .await;
    assert_eq!((reason("c").await, reason("d").await), (None, renamed("d", "c")));
}

#[tokio::test]
async fn accept_refuses_only_a_name_that_a_finished_rename_has_taken_away() {
    let database = testkit::database(migrations()).await;
    let client = with_grants(&database, "grant select, insert on processed_outbox_ids to ROLE").await;
    let both = "select inbox_accept('c', '1'), inbox_accept_batch('c', '{2}')";
    database.execute("insert into inbox_renames (old_name, new_name) values ('c', 'd')").await;
    client.batch_execute(both).await.unwrap();

    database.execute("update inbox_renames set finished_at = now()").await;
    for call in ["select inbox_accept('c', '1')", "select inbox_accept_batch('c', '{3}')"] {
        let error = client.batch_execute(call).await.unwrap_err();
        let error = error.as_db_error().unwrap();
        assert_eq!(error.code().code(), "55000");
        assert!(error.message().ends_with("the consumer c was renamed to d"), "{error}");
    }
    assert_eq!(text(&client, "inbox_accept('d', '1')").await, "t");

    database.execute("revoke execute on function inbox_stop_reason from public").await;
    assert_eq!(text(&client, "inbox_accept('d', '2')").await, "t");
    database.execute("drop table inbox_renames").await;
    client.batch_execute(both).await.unwrap();
}

#[tokio::test]
async fn awaiting_replay_refuses_a_consumer_without_a_finished_replay() {
    let database = testkit::database(migrations()).await;
    replay(&database, "other", "null", "{1}").await;
    database.execute(UNFINISHED_REPLAY).await;

    let error = database.client().await.batch_execute("select inbox_awaiting_replay('c')").await.unwrap_err();
    assert!(error.as_db_error().unwrap().message().ends_with("c has no finished replay"), "{error:?}");
}

/// Two consumers replay the events 1 to 3. Then `c` applies two of them, and 30 days pass for the first one.
async fn with_expired_replayed_id(database: &TestDatabase) {
    replay(database, "c", "null", "{1, 2, 3}").await;
    replay(database, "other", "null", "{1, 2, 3}").await;
    let sql = "select inbox_accept('c', '1'); update processed_outbox_ids set processed_at = now() - interval '30 days';
               select inbox_accept('c', '2')";
    database.execute(sql).await;
}

#[tokio::test]
async fn pruners_delete_only_the_replayed_rows_of_the_ids_that_they_delete() {
    for in_sql in [true, false] {
        let database = testkit::database(migrations()).await;
        with_expired_replayed_id(&database).await;
        match in_sql {
            true => assert_eq!(database.number("select inbox_prune('c', '29 days')").await, 1),
            false => assert_eq!(prune(&database.pool().await, "c", DAY, 10).await.unwrap(), 1),
        }
        assert_eq!(database.number("select count(*) from inbox_replayed").await, 5);
        assert_eq!(database.number("select inbox_is_replay('c', '1')::int::bigint").await, 0);
        assert_eq!(awaited(&database).await, 1);
    }
}

#[tokio::test]
async fn pruner_without_a_grant_on_the_replays_leaves_no_event_awaiting_them() {
    let database = testkit::database(migrations()).await;
    with_expired_replayed_id(&database).await;
    database.execute("update inbox_replays set finished_at = now() - interval '31 days'").await;

    let client = with_grants(&database, "grant select, update, delete on processed_outbox_ids to ROLE").await;
    assert_eq!(text(&client, "inbox_prune('c', '29 days')").await, "1");
    assert_eq!(database.number("select count(*) from inbox_replayed").await, 6);
    assert_eq!(awaited(&database).await, 0);
}

#[tokio::test]
async fn migration_lets_an_existing_pruner_delete_replayed_rows() {
    let database = testkit::database_without_template(migrations()[..16].to_vec()).await;
    let client = with_grants(&database, "grant select, update, delete on processed_outbox_ids to ROLE").await;
    database::migrate(&database.pool().await, migrations()).await.unwrap();

    with_expired_replayed_id(&database).await;
    assert_eq!(text(&client, "inbox_prune('c', '29 days')").await, "1");
    assert_eq!(database.number("select count(*) from inbox_replayed").await, 5);
}

#[tokio::test]
async fn pruners_delete_nothing_during_a_replay_or_under_a_renamed_name() {
    let database = testkit::database(migrations()).await;
    let (client, pool) = (database.client().await, database.pool().await);
    with_expired_replayed_id(&database).await;

    database.execute(UNFINISHED_REPLAY).await;
    assert_eq!(text(&client, "inbox_prune('c', '29 days')").await, "0");
    assert_eq!(prune(&pool, "c", DAY, 10).await.unwrap(), 0);

    let rename = "update inbox_replays set finished_at = now();
                  insert into inbox_renames (old_name, new_name, finished_at) values ('c', 'd', now())";
    database.execute(rename).await;
    let error = client.batch_execute("select inbox_prune('c', '29 days')").await.unwrap_err();
    assert_eq!(error.as_db_error().unwrap().message(), "inbox_prune: the consumer c was renamed to d");
    assert_eq!(prune(&pool, "c", DAY, 10).await.unwrap(), 0);
}
