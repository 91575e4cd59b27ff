//! Tests with broker errors and delays. They use the in-process broker, because a real broker cannot produce these
//! faults on demand.

use std::time::Duration;

use messaging::{EmbeddedBroker, KafkaOptions, Partitioner, producer::ProducerFailure, reader::read_all};
use relay::{Mode, Options, Turn, TurnError, Worker};
use testkit::{History, TestDatabase, history, relay_options, relay_setup, start_relay, until};
use tokio_util::sync::CancellationToken;

const TOPIC: &str = "orders";

struct Fixture {
    broker: EmbeddedBroker,
    kafka: KafkaOptions,
    database: TestDatabase,
}

impl Fixture {
    async fn new() -> Self {
        let broker = EmbeddedBroker::start(&[(TOPIC.to_owned(), 6)]).unwrap();
        let kafka = KafkaOptions { brokers: broker.brokers(), ..testkit::kafka() };
        Self { broker, kafka, database: testkit::database(outbox::migrations("shop")).await }
    }

    /// Inserts ten events for each of twenty aggregates.
    async fn append(&self) {
        let insert = format!(
            "insert into outbox (aggregate_id, topic, payload)
             select 'order-' || n % 20, '{TOPIC}', '{{}}' from generate_series(1, 200) n"
        );
        self.database.client().await.batch_execute(&insert).await.unwrap();
    }

    async fn marked(&self) -> Vec<i64> {
        let ids =
            "select coalesce(array_agg(id order by id), '{}') from outbox where published_at is not null";
        self.database.client().await.query_one(ids, &[]).await.unwrap().get(0)
    }

    async fn delivered(&self) -> History {
        history(&read_all(&self.kafka, TOPIC, Duration::from_secs(60)).await.unwrap())
    }
}

/// An out-of-order sequence error is fatal for a librdkafka producer, so the relay must create a new one.
#[tokio::test]
async fn relay_resends_the_unacknowledged_rows_with_a_new_producer_after_a_fatal_producer_error() {
    let fixture = Fixture::new().await;
    let options = Options { max_shards: 64, batch_size: 1000, ..relay_options() };
    let mut relay = Worker::new(relay_setup(&fixture.database.url, &fixture.kafka, options, Mode::Forever));
    fixture.append().await;
    assert_eq!(relay.drain_once().await.unwrap(), Turn::Moved { rows: 200 });

    fixture.broker.break_sequence(2, 200);
    fixture.append().await;
    let turn = relay.drain_once().await;
    let Err(TurnError::Send { acknowledged, failure: ProducerFailure::Fatal(_) }) = turn else {
        panic!("expected a fatal producer failure: {turn:?}")
    };
    assert!((1..200).contains(&acknowledged));
    let (marked, delivered) = (fixture.marked().await, fixture.delivered().await);
    assert!(marked.iter().all(|id| delivered.ids.contains(id)), "a marked row is missing from Kafka");
    assert_eq!(marked.len(), 200 + acknowledged);

    fixture.broker.break_sequence(0, 0);
    assert_eq!(relay.drain_once().await.unwrap(), Turn::Moved { rows: 200 - acknowledged });
    relay.close().await;
    let delivered = fixture.delivered().await;
    assert_eq!((delivered.ids.len(), delivered.out_of_order().len()), (400, 0));
}

/// Three relays publish to a broker that delays its responses by one second. The test counts the relays' open
/// transactions, and checks that writers are not blocked. It also terminates relay sessions in the middle of a batch,
/// and checks that no event is lost or reordered.
#[tokio::test]
async fn each_relay_keeps_at_most_one_postgres_transaction_open_while_the_broker_is_slow() {
    let fixture = Fixture::new().await;
    fixture.broker.delay(Duration::from_secs(1)).unwrap();
    let shutdown = CancellationToken::new();
    let start =
        || start_relay(&fixture.database.url, &fixture.kafka, relay_options(), Mode::Forever, &shutdown);
    let relays = [start(), start(), start()];
    let writer = fixture.database.client().await;
    writer.batch_execute("set lock_timeout = '500ms'").await.unwrap();
    // Count the open claims, which are the transactions that hold shard locks. Gauge queries and partition maintenance
    // have brief transactions of their own, which this query counts only if they stay open for over a second.
    let claims = "from pg_stat_activity where datname = current_database()
                   and application_name = 'brew-relay' and state = 'idle in transaction'
                   and (xact_start < now() - interval '1 second'
                        or pid in (select pid from pg_locks
                                    where relation = 'outbox_shard'::regclass and mode = 'RowShareLock'))";
    let (open, terminate) = (
        format!("select count(*) {claims}"),
        format!("select count(pg_terminate_backend(pid)) from (select pid {claims} limit 1) one"),
    );
    let mut max_open = 0;
    for round in 0..30 {
        let insert = format!(
            "insert into outbox (aggregate_id, topic, payload)
             select 'order-' || n % 20, '{TOPIC}', '{{}}' from generate_series(1, 20) n"
        );
        writer.batch_execute(&insert).await.unwrap();
        until("a claim", async || (fixture.database.number(&open).await > 0).then_some(())).await;
        max_open = max_open.max(fixture.database.number(&open).await);
        if round % 10 == 5 {
            fixture.database.number(&terminate).await;
        }
    }
    assert!(max_open <= 3, "{max_open} open transactions for three relays");
    fixture.broker.delay(Duration::ZERO).unwrap();
    let pending = "select count(*) from outbox where published_at is null";
    until("all to be published", async || (fixture.database.number(pending).await == 0).then_some(())).await;
    shutdown.cancel();
    for relay in relays {
        relay.await.unwrap();
    }
    let delivered = fixture.delivered().await;
    assert_eq!((delivered.ids.len(), delivered.out_of_order().len()), (600, 0));
}

/// A partition can refuse writes for a long time if it lacks a leader or in-sync replicas. Only that partition's rows
/// wait, and no row is parked (set aside for an operator).
#[tokio::test]
async fn relay_keeps_publishing_to_other_partitions_while_one_partition_has_no_leader() {
    tokio::join!(with_leaderless_partition(false), with_leaderless_partition(true));
}

async fn with_leaderless_partition(cdc: bool) {
    const LEADERLESS: usize = 2;
    let fixture = Fixture::new().await;
    if cdc {
        testkit::stream(&fixture.database).await;
    }
    fixture.broker.set_leader(TOPIC, LEADERLESS, false).unwrap();
    let shutdown = CancellationToken::new();
    let relay = start_relay(&fixture.database.url, &fixture.kafka, relay_options(), Mode::Forever, &shutdown);
    let unaffected = (0..20)
        .filter(|n| Partitioner::default().partition_of(format!("order-{n}").as_bytes(), 6) != LEADERLESS)
        .count() as i64;
    assert!(unaffected < 20, "no aggregate maps to the leaderless partition");
    let marked = "select count(*) from outbox where published_at is not null";
    for round in 1..=3 {
        fixture.append().await;
        until("the other partitions' rows", async || {
            (fixture.database.number(marked).await == round * unaffected * 10).then_some(())
        })
        .await;
    }
    assert_eq!(fixture.database.number("select count(*) from outbox where parked_at is not null").await, 0);

    fixture.broker.set_leader(TOPIC, LEADERLESS, true).unwrap();
    until("all rows", async || (fixture.database.number(marked).await == 600).then_some(())).await;
    shutdown.cancel();
    relay.await.unwrap();
    let delivered = fixture.delivered().await;
    assert_eq!((delivered.ids.len(), delivered.out_of_order().len()), (600, 0));
}
