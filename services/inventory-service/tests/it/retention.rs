//! The inbox must not prune an event's id while Kafka can still redeliver the event.

use std::time::Duration;

use inventory_service::{Options, serve};
use messaging::{KafkaOptions, admin::retentions};
use testkit::run_to_end;
use tokio_util::sync::CancellationToken;

use crate::fixture::{CONSUMER, Inventory};

/// How long a test topic can keep a record: its `retention.ms` (one hour) plus the broker's `segment.ms` (one week).
const TOPIC_MS: u64 = 3_600_000 + 604_800_000;

/// With this retention, the inbox would prune an event's id while Kafka can still redeliver the event.
#[tokio::test]
async fn service_refuses_to_start_if_the_inbox_retention_is_too_short() {
    let inventory = Inventory::new().await;
    let brokers = testkit::kafka().brokers;
    let settings = [
        ("BREW__DATABASE__URL", inventory.database.url.as_str()),
        ("BREW__GRPC__ADDRESS", "127.0.0.1:0"),
        ("BREW__KAFKA__BROKERS", brokers.as_str()),
        ("BREW__CONSUMER__TOPICS", inventory.topic.as_str()),
        ("BREW__INBOX__RETENTION_MS", "608401000"),
        ("BREW__INBOX__LONGEST_REPLAY_MS", "1000"),
    ];
    let end = run_to_end(env!("CARGO_BIN_EXE_inventory-service"), &["--exit-when-idle"], &settings).await;
    assert!(!end.status.success());
    let printed = String::from_utf8(end.stderr).unwrap();
    assert!(printed.contains("`inbox.retention_ms` is 608401000"), "{printed}");
    assert!(
        printed.contains(&format!(
            "`retention.ms` and `segment.ms` of topic `{}` ({TOPIC_MS})",
            inventory.topic
        )),
        "{printed}"
    );
}

/// Also checks that the lookup fails if the broker is unreachable or the topic does not exist.
#[tokio::test]
async fn topic_retention_lookup_returns_the_sum_of_retention_ms_and_segment_ms() {
    let inventory = Inventory::new().await;
    let topics = [inventory.topic.clone()];
    let found = retentions(&testkit::kafka(), &topics, Duration::from_secs(20)).await.unwrap();
    assert_eq!(found, [(inventory.topic.clone(), Some(TOPIC_MS))].into());
    let unreachable = KafkaOptions { brokers: "127.0.0.1:1".to_owned(), ..testkit::kafka() };
    assert!(retentions(&unreachable, &topics, Duration::from_millis(300)).await.is_err());
    let missing = ["test.no.such.topic".to_owned()];
    assert!(retentions(&testkit::kafka(), &missing, Duration::from_secs(20)).await.is_err());
}

/// While the broker is down, the service cannot read the topics' retention. It does not know which events can still be
/// redelivered, so it must not prune any inbox row. The gRPC API needs no broker, so the service still starts.
#[tokio::test]
async fn inbox_is_not_pruned_while_the_broker_is_down() {
    let inventory = Inventory::new().await;
    let sql = "insert into processed_outbox_ids (outbox_id, source, event_id, consumer, processed_at)
               values (1, 'order-service', gen_random_uuid(), $1, now() - interval '90 days')";
    inventory.database.client().await.execute(sql, &[&CONSUMER]).await.unwrap();
    let mut settings = inventory.settings("a");
    settings.kafka.brokers = "127.0.0.1:1".to_owned();
    settings.inbox.retention_ms = 1;
    settings.inbox.prune_every_ms = 1.try_into().unwrap();
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    settings.grpc.address = free.local_addr().unwrap();
    drop(free);
    let (address, shutdown) = (settings.grpc.address, CancellationToken::new());
    let service = serve(settings, Options::default(), shutdown.clone());
    let watch = async {
        testkit::until("gRPC", async || tokio::net::TcpStream::connect(address).await.ok()).await;
        shutdown.cancel();
    };
    let (ended, ()) = tokio::join!(service, watch);
    ended.unwrap();
    assert_eq!(inventory.database.number("select count(*) from processed_outbox_ids").await, 1);
}

#[tokio::test]
async fn running_service_prunes_only_inbox_rows_older_than_the_retention() {
    let inventory = Inventory::new().await;
    let sql = "insert into processed_outbox_ids (outbox_id, source, event_id, consumer, processed_at)
               select id, 'order-service', gen_random_uuid(), $1, now() - make_interval(days => 7, mins => id * 10)
                 from generate_series(1, 20) as id";
    inventory.database.client().await.execute(sql, &[&CONSUMER]).await.unwrap();
    let mut settings = inventory.settings("a");
    settings.inbox.retention_ms = TOPIC_MS + 35 * 60_000;
    settings.inbox.longest_replay_ms = 60_000;
    settings.inbox.prune_every_ms = 20.try_into().unwrap();
    settings.inbox.prune_chunk_rows = 3;
    let shutdown = CancellationToken::new();
    let service = serve(settings, Options::default(), shutdown.clone());
    let watch = async {
        // The inbox retention is one week plus 95 minutes. The 20 rows are one week plus 10, 20, ... 200 minutes old,
        // so only the newest nine must remain.
        let left = "select count(*) from processed_outbox_ids";
        testkit::until("expired ids to be pruned", async || {
            (inventory.database.number(left).await == 9).then_some(())
        })
        .await;
        shutdown.cancel();
    };
    let (ended, ()) = tokio::join!(service, watch);
    ended.unwrap();
    assert_eq!(inventory.database.number("select max(outbox_id) from processed_outbox_ids").await, 9);
}
