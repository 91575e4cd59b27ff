//! Tests of what an outbox stores about Kafka, and of the stamp that tells publishers about a change.

use std::time::Duration;

use database::Decider;
use outbox::{
    Error, Session, Settlement, admin,
    install::install,
    kafka::{self, Binding, CutPause, Problem, Repartition, StoredTopic},
    migrations,
    replicas::{announce_replica, outdated_replicas},
};
use testkit::{TestDatabase, session_options};
use tokio_postgres::Client;

use crate::claims::{ALL_ROWS, claim_pending};

const ADA: Decider<'_> = Decider { who: "ada", why: "a test" };
const BINDING: Binding<'_> = Binding { topic_id: Some(1), partitions: 2, partitioner: "consistent_random" };
const BRIEFLY: Duration = Duration::from_millis(50);
const PATIENTLY: Duration = Duration::from_secs(30);
/// The statements of version 1.6.0, which does not know the column `repartition`.
const OLD_PAUSE: &str =
    "update outbox_control set paused_at = clock_timestamp(), paused_by = 'old' where paused_at is null";
const OLD_RESUME: &str = "update outbox_control set paused_at = null, paused_by = null, paused_why = null";

/// An outbox with one pending row, whose topic `cups` is bound.
async fn bound_outbox() -> (TestDatabase, Client, StoredTopic) {
    let database = testkit::database(migrations("shop")).await;
    database.execute("select outbox_append('cup-1', 'cups', '1')").await;
    let mut client = database.client().await;
    let stored = kafka::bind_topic(&mut client, "cups", BINDING).await.unwrap();
    (database, client, stored)
}

fn three_partitions() -> Repartition {
    Repartition { topic: "cups".to_owned(), partitions: 3 }
}

async fn begin_cut(client: &mut Client) -> CutPause {
    kafka::begin_cut(client, three_partitions(), ADA).await.unwrap()
}

async fn store_cut(client: &mut Client, pause: &CutPause, before: &StoredTopic) -> Result<(), Error> {
    kafka::store_cut(client, pause, before, &[vec![7, 0]], ADA).await
}

async fn is_paused(database: &TestDatabase) -> bool {
    database.number("select count(paused_at) from outbox_control").await == 1
}

#[tokio::test]
async fn first_binding_wins_until_the_topic_is_recreated() {
    let (_database, mut client, first) = bound_outbox().await;
    let stamp = kafka::stamp(&client).await.unwrap();
    let other = Binding { topic_id: Some(u128::MAX), partitions: 9, partitioner: "murmur2_random" };

    assert_eq!(kafka::bind_cluster(&mut client, "one").await.unwrap(), "one");
    assert_eq!(kafka::bind_cluster(&mut client, "two").await.unwrap(), "one");
    assert_eq!(kafka::bind_topic(&mut client, "cups", other).await.unwrap(), first);
    assert_eq!(kafka::rebind_topic(&mut client, "cups", Some(5), other).await.unwrap(), first);
    kafka::set_problem(&mut client, "cups", &first, Some(Problem::Restored)).await.unwrap();
    assert_eq!(kafka::topics(&client).await.unwrap()["cups"].problem, Some(Problem::Restored));
    assert_eq!(kafka::stamp(&client).await.unwrap(), stamp);

    let rebound = kafka::rebind_topic(&mut client, "cups", Some(1), other).await.unwrap();
    assert_eq!((rebound.topic_id, rebound.partitions, rebound.problem), (Some(u128::MAX), 9, None));
    assert_ne!(kafka::stamp(&client).await.unwrap(), stamp);
    kafka::set_problem(&mut client, "cups", &first, Some(Problem::Unchecked)).await.unwrap();
    assert_eq!(kafka::topic(&client, "cups").await.unwrap(), Some(rebound), "that check is outdated");
}

#[tokio::test]
async fn cut_waits_for_running_claims_and_changes_the_stamp() {
    let (database, mut client, before) = bound_outbox().await;
    let options = session_options(&database.url);
    let leader = outbox::cdc::Leader::connect(&options).await.unwrap();
    let mut session = Session::connect(&options).await.unwrap();
    let claim = claim_pending(&mut session, ALL_ROWS).await;
    let stamp = claim.stamp().cloned();
    assert!(stamp.is_some());
    assert_eq!(leader.status().await.unwrap().stamp, stamp);

    let pause = begin_cut(&mut client).await;
    assert_eq!(leader.stamp().await.unwrap(), None);
    assert_eq!(kafka::unfinished_repartition(&client).await.unwrap(), Some(three_partitions()));
    assert!(matches!(kafka::wait_for_claims(&mut client, BRIEFLY).await, Err(Error::ClaimsRunning(_))));
    claim.check_alive().await.unwrap();
    claim.settle(Settlement::default()).await.unwrap();
    kafka::wait_for_claims(&mut client, PATIENTLY).await.unwrap();

    let outdated = StoredTopic { partitions: 1, ..before.clone() };
    assert!(matches!(store_cut(&mut client, &pause, &outdated).await, Err(Error::LayoutChanged(_))));
    store_cut(&mut client, &pause, &before).await.unwrap();
    let after = StoredTopic { partitions: 3, cuts: vec![vec![7, 0]], ..before };
    assert_eq!(kafka::topic(&client, "cups").await.unwrap(), Some(after));
    assert_eq!(
        database.number("select count(*) from outbox_decisions where action = 'repartition'").await,
        1
    );

    let claim = claim_pending(&mut session, ALL_ROWS).await;
    assert!(claim.len() == 1 && claim.stamp().is_some_and(|new| Some(new) != stamp.as_ref()));
    let end_claim = "select pg_terminate_backend(pid, 5000) from pg_stat_activity
                      where datname = current_database() and state = 'idle in transaction'";
    database.execute(end_claim).await;
    assert!(claim.check_alive().await.is_err());
}

#[tokio::test]
async fn cut_is_stored_only_within_its_own_pause_and_keeps_an_operators() {
    let (database, mut client, before) = bound_outbox().await;
    let is_refused = |stored| matches!(stored, Err(Error::PauseEnded));

    let killed = begin_cut(&mut client).await;
    let repeated = begin_cut(&mut client).await;
    assert!(is_refused(store_cut(&mut client, &killed, &before).await));
    kafka::abandon_cut(&mut client, &killed, ADA).await.unwrap();
    assert!(is_paused(&database).await);
    kafka::abandon_cut(&mut client, &repeated, ADA).await.unwrap();
    assert!(!is_paused(&database).await);

    let interrupted = begin_cut(&mut client).await;
    assert!(admin::pause(&mut client, true, ADA).await.unwrap(), "the operator takes the pause over");
    assert!(is_refused(store_cut(&mut client, &interrupted, &before).await));
    assert!(admin::pause(&mut client, false, ADA).await.unwrap());

    let interrupted = begin_cut(&mut client).await;
    for statement in [OLD_RESUME, OLD_PAUSE] {
        database.execute(statement).await;
        assert!(kafka::stamp(&client).await.unwrap().is_some());
        assert_eq!(kafka::unfinished_repartition(&client).await.unwrap(), None);
        assert!(is_refused(store_cut(&mut client, &interrupted, &before).await));
    }

    begin_cut(&mut client).await;
    let within_old_pause = begin_cut(&mut client).await;
    assert!(!within_old_pause.resumes);
    store_cut(&mut client, &within_old_pause, &before).await.unwrap();
    assert_eq!(database.number("select count(*) from outbox_control where paused_by = 'old'").await, 1);
}

#[tokio::test]
async fn move_waits_for_running_claims_and_keeps_only_the_partitioner() {
    let (database, mut client, before) = bound_outbox().await;
    kafka::bind_cluster(&mut client, "old").await.unwrap();
    let pause = begin_cut(&mut client).await;
    store_cut(&mut client, &pause, &before).await.unwrap();
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let claim = claim_pending(&mut session, ALL_ROWS).await;
    let stamp = claim.stamp().cloned();

    assert!(matches!(kafka::move_to(&mut client, "new", BRIEFLY, ADA).await, Err(Error::ClaimsRunning(_))));
    claim.record_progress(0, 42).await.unwrap();
    claim.settle(Settlement::default()).await.unwrap();
    assert_eq!(kafka::move_to(&mut client, "new", PATIENTLY, ADA).await.unwrap().unwrap(), "old");
    assert_eq!(database.number("select max(progress_offset) from outbox_lane").await, 0);
    assert_ne!(kafka::stamp(&client).await.unwrap(), stamp);
    assert_eq!(kafka::topic(&client, "cups").await.unwrap(), None);

    let fresh = Binding { topic_id: Some(2), partitions: 9, partitioner: "murmur2_random" };
    let expected = StoredTopic { topic_id: Some(2), partitions: 9, ..before };
    assert_eq!(kafka::bind_topic(&mut client, "cups", fresh).await.unwrap(), expected);
    assert_eq!(kafka::move_to(&mut client, "new", PATIENTLY, ADA).await.unwrap().unwrap(), "new");
    assert_eq!(kafka::topic(&client, "cups").await.unwrap(), Some(expected), "a repeated move does nothing");
}

#[tokio::test]
async fn silent_replica_of_an_earlier_release_is_reported_until_its_row_expires() {
    let database = testkit::database(migrations("shop")).await;
    let mut client = database.client().await;
    announce_replica(&mut client, uuid::Uuid::new_v4(), "new", 0).await.unwrap();
    let old = "insert into outbox_replicas (id, name, recent_rows, seen_at)
               values (gen_random_uuid(), 'silent', 0, now() - interval '9 minutes'),
                      (gen_random_uuid(), 'expired', 0, now() - interval '11 minutes')";
    database.execute(old).await;
    assert_eq!(outdated_replicas(&client).await.unwrap(), ["silent"]);
}

/// The test uses predefined roles, because a new role would outlive its database.
#[tokio::test]
async fn migration_and_repair_let_only_publishers_write_layouts() {
    let all = migrations("shop");
    let old = all.iter().take_while(|migration| migration.name != "outbox_0032_kafka_layouts").count();
    let database = testkit::database(all[..old].to_vec()).await;
    let grants = "grant update on outbox_shard to pg_signal_backend;
                  grant select on outbox_control to pg_read_all_stats;
                  alter default privileges grant all on tables to pg_read_all_settings";
    database.execute(grants).await;
    let client = database.client().await;
    let writer = database.client().await;
    writer.batch_execute("begin; select outbox_append('cup-1', 'cups', '1')").await.unwrap();
    install(&client, &all, None).await.unwrap();
    writer.batch_execute("commit").await.unwrap();

    let privileges = async || {
        let sql = "select string_agg(concat(role, ' ', privilege), ', ' order by role, privilege)
                     from unnest('{pg_read_all_settings, pg_read_all_stats, pg_signal_backend}'::name[]) role,
                          unnest('{insert, select, update}'::text[]) privilege
                    where has_table_privilege(role, 'outbox_topics', privilege)";
        client.query_one(sql, &[]).await.unwrap().get::<_, String>(0)
    };
    let expected = "pg_read_all_settings select, pg_read_all_stats select, \
                    pg_signal_backend insert, pg_signal_backend select, pg_signal_backend update";
    assert_eq!(privileges().await, expected);

    let stamp = kafka::stamp(&client).await.unwrap();
    database.execute("drop table outbox_topics").await;
    install(&client, &all, None).await.unwrap();
    assert_eq!(privileges().await, expected);
    assert_ne!(kafka::stamp(&client).await.unwrap(), stamp, "publishers must bind their topics again");
}

#[tokio::test]
async fn move_leaves_neither_the_progress_nor_the_problem_of_the_old_cluster() {
    let (database, mut client, _) = bound_outbox().await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    kafka::bind_cluster(&mut client, "old").await.unwrap();
    session.mark_progress(0, Some("old"), &[], 7).await.unwrap();
    admin::store_kafka_problem(&mut client, "another cluster").await.unwrap();

    kafka::move_to(&mut client, "new", PATIENTLY, ADA).await.unwrap();

    assert!(matches!(session.mark_progress(0, Some("old"), &[], 9).await, Err(Error::Moved)));
    assert_eq!(session.lane(0).await.unwrap().1, 0);
    assert_eq!(admin::recent_kafka_problem(&client).await.unwrap(), None);
}
