//! Tests that a key of a compacted topic ends on its newest event, even after an old event was sent again.

use std::{process::ExitStatus, time::Duration};

use messaging::admin::{self, TopicSpec};
use nix::sys::signal::Signal;
use testkit::{Service, TestDatabase, until};

use crate::{
    brewctl::brewctl,
    shop::{PUBLISHER, program},
};

/// An outbox whose events all go to one key of a compacted topic.
struct Outbox {
    database: TestDatabase,
    topic: String,
}

impl Outbox {
    async fn new() -> Self {
        let database = testkit::database(outbox::migrations("prices")).await;
        let topic = database.name().replace('_', ".");
        // Kafka compacts no record for an hour, so the tests see every copy.
        let spec = TopicSpec {
            name: topic.clone(),
            partitions: 1,
            replication: 1,
            min_in_sync: 1,
            retention_ms: 3_600_000,
            extra_bytes: 0,
            compacted: true,
        };
        admin::create(&testkit::kafka(), &[spec], Duration::from_secs(30)).await.unwrap();
        Self { database, topic }
    }

    async fn append(&self, version: u32) {
        self.database.execute(&format!("select outbox_append('tea', '{}', '{version}')", self.topic)).await;
    }

    async fn drain(&self) {
        testkit::drain(&self.database.url, &testkit::kafka()).await;
    }

    /// Returns the versions in the topic, in order. Consecutive copies of a version count as one.
    async fn versions(&self) -> Vec<u32> {
        let records = testkit::read(&self.topic).await;
        let mut versions: Vec<u32> =
            records.iter().map(|record| serde_json::from_slice(&record.payload).unwrap()).collect();
        versions.dedup();
        versions
    }

    fn publisher(&self, arguments: &[&str], more: &[(&str, &str)]) -> Service {
        let brokers = testkit::kafka().brokers;
        let settings = [("DATABASE_URL", self.database.url.as_str()), ("KAFKA_BROKERS", brokers.as_str())];
        Service::start(&program(PUBLISHER), arguments, &[&settings[..], more].concat())
    }

    /// Freezes a publisher after it has routed version 1, and before it sends it. Then ends its claim, and appends
    /// version 2.
    async fn publisher_with_lost_claim(&self, arguments: &[&str], more: &[(&str, &str)]) -> Service {
        self.append(1).await;
        let delay = [("FAILPOINTS", "relay-routed=1*delay(4000)->off")];
        let frozen = self.publisher(arguments, &[&delay[..], more].concat());
        let sessions =
            "from pg_stat_activity where datname = current_database() and application_name ~ '^brew'";
        let claims = format!(
            "select count(*) {sessions} and state = 'idle in transaction' and query like '%oldest pending rows%'
                and clock_timestamp() - state_change > interval '600 milliseconds'
                and exists (select from outbox_topics)"
        );
        until("the claim", async || (self.database.number(&claims).await > 0).then_some(())).await;
        frozen.signal(Signal::SIGSTOP);

        self.database.execute(&format!("select pg_terminate_backend(pid, 10000) {sessions}")).await;
        self.append(2).await;
        frozen
    }

    /// Returns a frozen publisher that is about to send version 1, although another one has sent both versions.
    async fn overtaken_publisher(&self, arguments: &[&str], more: &[(&str, &str)]) -> Service {
        let frozen = self.publisher_with_lost_claim(arguments, more).await;
        self.drain().await;
        assert_eq!(self.versions().await, [1, 2]);
        frozen
    }
}

async fn terminate_and_wake(frozen: Service) -> ExitStatus {
    frozen.signal(Signal::SIGTERM);
    frozen.signal(Signal::SIGCONT);
    frozen.ended().await
}

#[tokio::test]
async fn publisher_republishes_the_newest_event_after_it_has_sent_a_late_copy() {
    let outbox = Outbox::new().await;
    let frozen = outbox.overtaken_publisher(&[], &[]).await;

    frozen.signal(Signal::SIGCONT);
    until("the late copy", async || (outbox.versions().await.len() > 2).then_some(())).await;
    until("the repair", async || (outbox.versions().await == [1, 2, 1, 2]).then_some(())).await;
}

#[tokio::test]
async fn shutdown_leaves_the_repair_of_a_late_copy_to_the_next_publisher() {
    let outbox = Outbox::new().await;
    let frozen = outbox.overtaken_publisher(&[], &[]).await;

    assert!(terminate_and_wake(frozen).await.success());
    outbox.drain().await;
    assert_eq!(outbox.versions().await, [1, 2, 1, 2]);
}

#[tokio::test]
async fn shutdown_waits_until_the_cdc_leader_has_repaired_a_late_copy() {
    let outbox = Outbox::new().await;
    testkit::stream(&outbox.database).await;
    let frozen = outbox.publisher_with_lost_claim(&[], &[]).await;
    let _leader = outbox.publisher(&[], &[]);
    until("both versions", async || (outbox.versions().await == [1, 2]).then_some(())).await;

    assert!(terminate_and_wake(frozen).await.success());
    assert_eq!(outbox.versions().await, [1, 2, 1, 2]);
}

#[tokio::test]
async fn drain_repairs_its_late_copy_before_it_exits() {
    let outbox = Outbox::new().await;
    let frozen = outbox.overtaken_publisher(&["--exit-when-drained"], &[]).await;

    frozen.signal(Signal::SIGCONT);
    assert!(frozen.ended().await.success());
    assert_eq!(outbox.versions().await, [1, 2, 1, 2]);
}

/// The repair gives up first with the default grace period. The shorter one runs out during the repair.
#[tokio::test]
async fn shutdown_fails_if_it_can_neither_make_nor_store_the_repair() {
    let fails = async |settings: &[(&str, &str)]| {
        let outbox = Outbox::new().await;
        let frozen = outbox.overtaken_publisher(&[], settings).await;
        let holder = outbox.database.client().await;
        holder.batch_execute("begin; select from outbox_shard for update").await.unwrap();

        assert_eq!(terminate_and_wake(frozen).await.code(), Some(1), "{settings:?}");
    };
    tokio::join!(fails(&[]), fails(&[("BREW__DRAIN_GRACE_MS", "7000")]));
}

#[tokio::test]
async fn old_event_needs_force_and_verify_prints_the_command_that_repairs_its_key() {
    let outbox = Outbox::new().await;
    outbox.append(1).await;
    outbox.append(2).await;
    outbox.drain().await;

    let refusal = brewctl(&outbox.database, "outbox republish --id 1 --why test").await.unwrap_err();
    assert!(refusal.contains("is compacted"), "{refusal}");
    brewctl(&outbox.database, "outbox republish --id 1 --why test --force").await.unwrap();
    outbox.drain().await;
    assert_eq!(outbox.versions().await, [1, 2, 1]);

    let report = brewctl(&outbox.database, "outbox verify").await.unwrap_err();
    let repair = report.lines().find_map(|line| line.trim().strip_prefix("brewctl ")).expect(&report);
    brewctl(&outbox.database, repair).await.unwrap();
    outbox.drain().await;
    assert_eq!(outbox.versions().await, [1, 2, 1, 2]);
    brewctl(&outbox.database, "outbox verify").await.unwrap();
}
