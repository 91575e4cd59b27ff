//! Topics and clusters to which the relay must not send.

use std::time::Duration;

use messaging::{EmbeddedBroker, KafkaOptions, Partitioner, admin, send_failure::SendFailure};
use relay::{Error, Mode, Options, Turn, TurnError, Worker};
use testkit::{
    Broker, Proxy, TestDatabase, drain, history, read_by_layout, relay_options, relay_setup, store_cut, until,
};
use tokio_util::sync::CancellationToken;

const TIMEOUT: Duration = Duration::from_secs(30);
const PENDING: &str = "select count(*) from outbox where published_at is null";

/// Inserts one event for each of 40 aggregates, which belong to `topic` alone.
async fn append(database: &TestDatabase, topic: &str) {
    let insert = format!(
        "insert into outbox (aggregate_id, topic, payload)
         select '{topic}-' || n, '{topic}', '{{}}' from generate_series(1, 40) n"
    );
    database.execute(&insert).await;
}

async fn failed_drain(database: &TestDatabase, kafka: &KafkaOptions) -> String {
    let setup = relay_setup(&database.url, kafka, relay_options(), Mode::UntilDrained);
    match relay::run(vec![setup], CancellationToken::new()).await {
        Err(Error::Undeliverable(_, problem)) => problem,
        other => panic!("the drain must fail: {other:?}"),
    }
}

#[tokio::test]
async fn topic_stops_if_a_restore_has_undone_its_cut_while_other_topics_flow() {
    let kafka = testkit::kafka();
    let (topic, other) = (testkit::topic(&kafka, None).await, testkit::topic(&kafka, None).await);
    let database = testkit::database(outbox::migrations("shop")).await;
    let mut client = database.client().await;
    append(&database, &topic).await;
    drain(&database.url, &kafka).await;
    admin::add_partitions(&kafka, &topic, 9).await.unwrap();

    // Another outbox's records in the added partitions prove nothing.
    let neighbour = testkit::named_outbox("neighbour").await;
    append(&neighbour, &topic).await;
    drain(&neighbour.url, &kafka).await;
    append(&database, &topic).await;
    assert_eq!(drain(&database.url, &kafka).await.published, 40);

    store_cut(&mut client, &kafka, &topic).await;
    append(&database, &topic).await;
    drain(&database.url, &kafka).await;
    let cut = outbox::kafka::topic(&client, &topic).await.unwrap().unwrap().cuts;
    database.execute("update outbox_topics set partitions = 6, cuts = '[]'").await;
    append(&database, &topic).await;
    append(&database, &other).await;

    let command = format!("brewctl outbox repartition --topic {topic} --partitions 9");
    assert!(failed_drain(&database, &kafka).await.contains(&command));
    assert_eq!(database.number(PENDING).await, 40);
    assert_eq!(database.number("select count(*) from outbox_topics where problem = 'restored'").await, 1);

    let setup = relay_setup(&database.url, &kafka, relay_options(), Mode::Forever);
    let (health, shutdown) = (setup.health.clone(), CancellationToken::new());
    let relay = tokio::spawn(relay::run(vec![setup], shutdown.clone()));
    until(&command, async || health.waiting_for().into_iter().find(|line| line.contains(&command))).await;

    let repair = format!(
        "update outbox_topics set partitions = 9, cuts = '{cut:?}' where topic = '{topic}';
         update outbox_control set kafka_revision = kafka_revision + 1"
    );
    database.execute(&repair).await;
    until("the topic to flow", async || (database.number(PENDING).await == 0).then_some(())).await;
    shutdown.cancel();
    relay.await.unwrap().unwrap();
    assert_eq!(database.number("select count(problem) from outbox_topics").await, 0);

    let mut records = read_by_layout(&client, &kafka, &topic).await;
    records.retain(|record| record.header(events::header::OUTBOX_SOURCE) == Some("shop"));
    let found = history(&records);
    assert_eq!((found.ids.len(), found.out_of_order().len()), (160, 0));
}

#[tokio::test]
async fn stored_partitioner_applies_unless_the_setting_conflicts_with_it() {
    let unset = testkit::kafka();
    let with = |partitioner: Partitioner| {
        let mut kafka = unset.clone();
        kafka.client.insert("partitioner".to_owned(), partitioner.name().into());
        kafka
    };
    let topic = testkit::topic(&unset, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    append(&database, &topic).await;
    drain(&database.url, &with(Partitioner::Crc32)).await;

    append(&database, &topic).await;
    let problem = failed_drain(&database, &with(Partitioner::Murmur2)).await;
    assert!(problem.ends_with("is murmur2_random, but the outbox has stored consistent_random"), "{problem}");
    let waiting = outbox::admin::parked(&database.client().await, 0, 1).await.unwrap().remove(0);
    assert_eq!(
        (waiting.parked, SendFailure::parse(&waiting.reason)),
        (false, SendFailure::PartitionerConflict)
    );

    assert_eq!(drain(&database.url, &unset).await.published, 40);
    for record in testkit::read(&topic).await {
        assert_eq!(record.partition as usize, Partitioner::Crc32.partition_of(&record.key, 6));
    }
}

#[tokio::test]
async fn drain_with_another_cluster_fails_and_creates_no_topic() {
    let mut kafka = testkit::kafka();
    kafka.client.insert("allow_auto_create_topics".to_owned(), "true".into());
    let database = testkit::database(outbox::migrations("shop")).await;
    testkit::move_outbox(&mut database.client().await, "elsewhere").await;
    let topic = format!("test.{}", database.name());
    append(&database, &topic).await;

    let problem = failed_drain(&database, &kafka).await;

    assert_eq!(SendFailure::parse(&problem), SendFailure::ForeignCluster);
    assert_eq!(database.number(PENDING).await, 40);
    assert_eq!(database.number("select count(*) from outbox_blocked").await, 0);
    assert!(!admin::topics(&kafka, TIMEOUT).await.unwrap().contains_key(&topic));
}

#[tokio::test]
async fn no_row_is_marked_if_the_brokers_address_leads_to_another_cluster_under_a_live_producer() {
    let proxy = Proxy::start().await;
    let broker = Broker::behind(&proxy).await;
    let topic = testkit::topic(&broker.options(), None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    let options = Options { max_shards: 64, ..relay_options() };
    let mut relay = Worker::new(relay_setup(&database.url, &broker.options(), options, Mode::Forever));
    append(&database, &topic).await;
    assert_eq!(relay.drain_once().await.unwrap(), Turn::Moved { rows: 40 });

    let other = EmbeddedBroker::start(&[(topic.clone(), 6)]).unwrap();
    proxy.lead_to(&other.brokers());
    broker.kill().await;
    append(&database, &topic).await;

    let first = relay.drain_once().await;
    assert!(matches!(first, Err(TurnError::Send { acknowledged: 0, .. })), "{first:?}");
    let second = relay.drain_once().await;
    assert!(matches!(second, Err(TurnError::Kafka(messaging::Error::ForeignCluster { .. }))), "{second:?}");
    assert_eq!(database.number(PENDING).await, 40);
    relay.close().await;
}
