//! Unreachable brokers, and rows that cannot be sent.

use messaging::{KafkaOptions, send_failure::SendFailure};
use relay::{Mode, Options, Turn, TurnError, Worker};
use testkit::{Proxy, TestDatabase, drain, history, relay_options, relay_setup, start_relay, until};
use tokio_util::sync::CancellationToken;

fn worker(database: &TestDatabase, kafka: &KafkaOptions) -> Worker {
    let options = Options { connect_timeout_ms: 5_000, ..relay_options() };
    Worker::new(relay_setup(&database.url, kafka, options, Mode::Forever))
}

async fn insert(database: &TestDatabase, aggregate: &str, topic: &str, count: u32) {
    let insert = format!(
        "insert into outbox (aggregate_id, topic, payload)
         select '{aggregate}', '{topic}', '{{}}' from generate_series(1, {count})"
    );
    database.client().await.batch_execute(&insert).await.unwrap();
}

/// Inserts a row of 32,000 bytes that compresses poorly.
async fn insert_large(database: &TestDatabase, aggregate: &str, topic: &str) {
    let noise = format!(
        "insert into outbox (aggregate_id, topic, payload) select '{aggregate}', '{topic}',
             to_jsonb(string_agg(md5(n::text), '')) from generate_series(1, 1000) n"
    );
    database.client().await.batch_execute(&noise).await.unwrap();
}

async fn pending(database: &TestDatabase) -> i64 {
    database.number("select count(*) from outbox where published_at is null").await
}

#[tokio::test]
async fn relay_holds_no_postgres_transaction_open_while_it_waits_for_an_unreachable_broker() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    insert(&database, "a", &topic, 10).await;

    let broker = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let unreachable = KafkaOptions { brokers: broker.local_addr().unwrap().to_string(), ..kafka.clone() };
    let mut relay = worker(&database, &unreachable);
    let mut turn = tokio::spawn(async move { (relay.drain_once().await, relay) });
    // Wait until the worker connects to the fake broker. Before that, it polls Postgres in short transactions, which
    // the check below must not count.
    tokio::select! {
        accepted = broker.accept() => drop((accepted.unwrap(), broker)),
        _ = &mut turn => panic!("the worker never contacted the broker"),
    }
    // Filter on `state` and not on `xact_start`. Postgres also sets `xact_start` briefly while an idle session
    // processes cache invalidations.
    let in_transaction = "select count(*) from pg_stat_activity where datname = current_database()
                           and application_name = 'brew-relay' and state like 'idle in transaction%'";
    while !turn.is_finished() {
        assert_eq!(database.number(in_transaction).await, 0, "a transaction waits for the broker");
        tokio::task::yield_now().await;
    }
    let (result, relay) = turn.await.unwrap();
    relay.close().await;
    assert!(matches!(result, Err(TurnError::Kafka(messaging::Error::BrokerAway(_)))));
    assert_eq!(pending(&database).await, 10);

    drain(&database.url, &kafka).await;
    assert_eq!(history(&testkit::read(&topic).await).ids.len(), 10);
}

/// The broker rejects the fourth of an aggregate's seven records. None of that aggregate's later records may overtake
/// the rejected one. All other aggregates are published, including those in the same shard.
#[tokio::test]
async fn record_rejected_by_the_broker_blocks_only_its_own_aggregate() {
    for replicas in [1, 2, 4] {
        with_one_rejected_record(replicas).await;
    }
}

async fn with_one_rejected_record(replicas: usize) {
    let kafka = testkit::kafka();
    let narrow = KafkaOptions { max_message_bytes: 5_000, ..kafka.clone() };
    let topic = testkit::topic(&narrow, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    insert(&database, "bad", &topic, 3).await;
    insert_large(&database, "bad", &topic).await;
    insert(&database, "bad", &topic, 3).await;
    for n in 0..20 {
        insert(&database, &format!("good-{n}"), &topic, 3).await;
    }
    // Add later rows for twenty aggregates that are in the same shard as the rejected row.
    let neighbours = format!(
        "insert into outbox (aggregate_id, topic, payload)
         select name, '{topic}', '{{}}'
           from (select 'near-' || n as name from generate_series(1, 10000) n
                  where (hashtextextended('near-' || n, 0) & 63) = (hashtextextended('bad', 0) & 63)
                  limit 20) near, generate_series(1, 3)"
    );
    database.client().await.batch_execute(&neighbours).await.unwrap();
    let shutdown = CancellationToken::new();
    let start = |_| start_relay(&database.url, &kafka, relay_options(), Mode::Forever, &shutdown);
    let relays: Vec<_> = (0..replicas).map(start).collect();
    until("all but the rejected row and its successors", async || {
        (pending(&database).await == 4).then_some(())
    })
    .await;
    shutdown.cancel();
    for relay in relays {
        relay.await.unwrap();
    }

    let history = history(&testkit::read(&topic).await);
    assert_eq!(history.out_of_order(), [""; 0]);
    assert_eq!(history.first_seen["bad"], [1, 2, 3]);
    assert_eq!(history.ids.len(), 123);
    let marked = "select count(*) from outbox where aggregate_id = 'bad' and published_at is not null";
    assert_eq!(database.number(marked).await, 3);
    let parked = outbox::admin::parked(&database.client().await, 0, 10).await.unwrap();
    assert_eq!((parked.len(), parked[0].outbox_id, parked[0].aggregate_id.as_str()), (1, 4, "bad"));
}

/// Only the row that the broker rejected is parked (set aside for an operator). All other rows are published.
#[tokio::test]
async fn relay_parks_a_rejected_row_while_new_rows_keep_arriving() {
    let kafka = testkit::kafka();
    let narrow = KafkaOptions { max_message_bytes: 5_000, ..kafka.clone() };
    let topic = testkit::topic(&narrow, None).await;
    for max_shards in [64, 8] {
        let database = testkit::database(outbox::migrations("shop")).await;
        let options = Options { max_shards, batch_size: 2_000, ..relay_options() };
        let shutdown = CancellationToken::new();
        let relay = start_relay(&database.url, &kafka, options, Mode::Forever, &shutdown);
        let client = database.client().await;
        let insert_batch = format!(
            "insert into outbox (aggregate_id, topic, payload)
             select 'good-' || n % 100, '{topic}', '{{}}' from generate_series(1, 50) n"
        );
        client.batch_execute(&insert_batch).await.unwrap();
        insert_large(&database, "bad", &topic).await;
        let parked = "select count(*) from outbox where parked_at is not null";
        until("the rejected row to be parked", async || {
            client.batch_execute(&insert_batch).await.unwrap();
            (database.number(parked).await == 1).then_some(())
        })
        .await;
        until("the other rows", async || (pending(&database).await == 1).then_some(())).await;
        shutdown.cancel();
        relay.await.unwrap();
    }
}

/// An oversized row is detected before it is sent, so it causes no duplicates. The test then raises the size limit and
/// redrives the row, which makes it pending again. The row must be published before the later rows of its aggregate.
#[tokio::test]
async fn redriven_oversized_row_is_published_before_later_rows_of_the_same_aggregate() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    insert_large(&database, "bad", &topic).await;
    insert(&database, "bad", &topic, 300).await;
    for n in 0..20 {
        insert(&database, &format!("good-{n}"), &topic, 3).await;
    }
    let narrow = KafkaOptions { max_message_bytes: 5_000, ..kafka.clone() };
    drain(&database.url, &narrow).await;
    let sent = history(&testkit::read(&topic).await);
    assert_eq!((sent.ids.len(), sent.repeats), (60, 0));
    let mut client = database.client().await;
    let parked = outbox::admin::parked(&client, 0, 10).await.unwrap();
    assert_eq!((parked.len(), parked[0].outbox_id, parked[0].behind), (1, 1, 300));
    assert!(parked[0].reason.contains("over the limit of 5000"), "{}", parked[0].reason);

    let ada = database::Decider { who: "ada", why: "limit raised" };
    outbox::admin::decide(&mut client, outbox::admin::Action::Redrive, 1, ada, false).await.unwrap();
    drain(&database.url, &kafka).await;
    let sent = history(&testkit::read(&topic).await);
    assert_eq!((sent.ids.len(), sent.repeats, sent.out_of_order().len()), (361, 0, 0));
    assert_eq!(pending(&database).await, 0);
}

/// A row for an unknown topic is parked after a grace period. That period counts only the time spent retrying the
/// unknown topic, not the row's total waiting time.
#[tokio::test]
async fn grace_period_for_an_unknown_topic_includes_only_the_time_spent_on_retries() {
    let (kafka, database) = (testkit::kafka(), testkit::database(outbox::migrations("shop")).await);
    insert(&database, "a", "no.such.topic", 1).await;
    let mut relay = worker(&database, &kafka);
    relay.drain_once().await.unwrap();
    let client = database.client().await;
    for (changed, parked) in [
        ("reason = 'the partition is not accepting writes', attempts = 100", false),
        // Only three attempts in an hour mean that the publishers were down for most of that hour. The row is therefore
        // not parked.
        ("attempts = 3", false),
        ("attempts = 100", true),
    ] {
        let due = "update outbox_blocked set retry_at = now(), since = now() - interval '1 hour', ";
        client.batch_execute(&format!("{due}{changed}")).await.unwrap();
        relay.drain_once().await.unwrap();
        assert_eq!(outbox::admin::parked(&client, 0, 10).await.unwrap()[0].parked, parked, "{changed}");
    }
}

#[tokio::test]
async fn later_rows_overtake_a_parked_row_if_aggregate_blocking_is_disabled() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    insert(&database, "a", "no.such.topic", 1).await;
    insert(&database, "a", &topic, 3).await;
    let options = Options { unknown_topic_grace_ms: 0, parked_aggregates_wait: false, ..relay_options() };
    let shutdown = CancellationToken::new();
    start_relay(&database.url, &kafka, options, Mode::UntilDrained, &shutdown).await.unwrap();
    assert_eq!(history(&testkit::read(&topic).await).ids.len(), 3);
    let parked = outbox::admin::parked(&database.client().await, 0, 10).await.unwrap();
    assert!(parked[0].parked && parked[0].reason.contains("no.such.topic"), "{parked:?}");
}

/// The outbox has 20,000 rows for the unknown topic, enough to fill twenty batches. The other aggregate's rows come
/// after them, and must still be published.
#[tokio::test]
async fn rows_for_an_unknown_topic_do_not_block_other_aggregates_in_the_same_shard() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    insert(&database, "a", &format!("{topic}.never"), 20_000).await;
    let neighbour = "select 'near-' || n from generate_series(1, 10000) n
                      where (hashtextextended('near-' || n, 0) & 63) = (hashtextextended('a', 0) & 63) limit 1";
    let neighbour: String = database.client().await.query_one(neighbour, &[]).await.unwrap().get(0);
    insert(&database, &neighbour, &topic, 10).await;
    let shutdown = CancellationToken::new();
    let options = Options { batch_size: 1000, ..relay_options() };
    let relay = start_relay(&database.url, &kafka, options, Mode::Forever, &shutdown);
    until("the neighbour's rows", async || (pending(&database).await == 20_000).then_some(())).await;
    shutdown.cancel();
    relay.await.unwrap();
    let parked = outbox::admin::parked(&database.client().await, 0, 10).await.unwrap();
    assert_eq!((parked.len(), parked[0].parked), (1, false));
}

/// Simulates a pooler whose Postgres server has vanished: connections stay open, but queries get no response.
#[tokio::test]
async fn relay_reconnects_if_its_database_connection_stops_responding() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    let proxy = Proxy::start().await;
    let url = proxy.url_for(&database.url);
    let shutdown = CancellationToken::new();
    let options = Options {
        send_deadline_ms: 1_000,
        send_deadline_cap_ms: 1_000,
        idle_in_transaction_timeout_ms: 6_500,
        keepalive_ms: 7_000,
        ..relay_options()
    };
    let relay = start_relay(&url, &kafka, options, Mode::Forever, &shutdown);
    let published = async || (pending(&database).await == 0).then_some(());
    insert(&database, "a", &topic, 10).await;
    until("the first rows", published).await;
    proxy.hold(|_| true);
    insert(&database, "a", &topic, 10).await;
    until("the later rows, over a new connection", published).await;
    shutdown.cancel();
    relay.await.unwrap();
}

/// A paused outbox counts as idle. A relay in `Mode::UntilDrained` therefore exits instead of waiting for an operator
/// to resume the outbox.
#[tokio::test]
async fn worker_reports_a_paused_outbox_as_idle_until_an_operator_resumes_it() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    insert(&database, "a", &topic, 150).await;
    let options = Options { max_shards: 64, ..relay_options() };
    let mut relay = Worker::new(relay_setup(&database.url, &kafka, options, Mode::Forever));
    assert_eq!(relay.drain_once().await.unwrap(), Turn::Moved { rows: 100 });
    let ada = database::Decider { who: "ada", why: "maintenance" };
    let mut client = database.client().await;
    outbox::admin::pause(&mut client, true, ada).await.unwrap();
    for _ in 0..2 {
        assert_eq!(relay.drain_once().await.unwrap(), Turn::Idle);
    }
    outbox::admin::pause(&mut client, false, ada).await.unwrap();
    assert_eq!(relay.drain_once().await.unwrap(), Turn::Moved { rows: 50 });
}

#[tokio::test]
async fn relay_rejects_invalid_options_before_connecting() {
    let options = Options { keepalive_ms: 1, ..relay_options() };
    let setup = relay_setup("nowhere", &testkit::kafka(), options, Mode::Forever);
    let result = relay::run(vec![setup], CancellationToken::new()).await;
    assert!(result.unwrap_err().to_string().contains("keepalive_ms"));
}

#[tokio::test]
async fn relay_waits_on_an_old_schema_and_publishes_once_it_is_migrated() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let migrations = outbox::migrations("shop");
    let database = testkit::database(migrations[..13].to_vec()).await;
    insert(&database, "a", &topic, 1).await;
    let published = "select count(published_at) from outbox";
    let setup = |mode| relay_setup(&database.url, &kafka, relay_options(), mode);

    let drained = relay::run(vec![setup(Mode::UntilDrained)], CancellationToken::new()).await;
    assert!(drained.unwrap_err().to_string().contains("migrate"));

    let (waiting, shutdown) = (setup(Mode::Forever), CancellationToken::new());
    let health = waiting.health.clone();
    let relay = tokio::spawn(relay::run(vec![waiting], shutdown.clone()));
    until("the advice", async || health.waiting_for().concat().contains("migrate").then_some(())).await;
    assert_eq!(database.number(published).await, 0);

    outbox::install::install(&database.client().await, &migrations, None).await.unwrap();
    until("the row", async || (database.number(published).await == 1).then_some(())).await;
    shutdown.cancel();
    relay.await.unwrap().unwrap();
}

/// `outbox` stores this reason and `messaging` parses it, but neither crate depends on the other.
#[test]
fn reason_of_an_unreadable_row_is_recognised() {
    assert_eq!(SendFailure::parse(outbox::UNREADABLE), SendFailure::UnreadableRow);
}
