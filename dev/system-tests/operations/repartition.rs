//! Tests of `brewctl outbox repartition`.

use std::{collections::BTreeSet, num::NonZeroUsize, process::Output, sync::Arc, time::Duration};

use messaging::{
    Headers, KafkaOptions, Record, TopicPartition,
    admin::{self, TopicSpec},
    consumer::{ConsumerOptions, ManualMember},
    group::Group,
    producer::Producer,
};
use nix::sys::signal::Signal;
use outbox::kafka::StoredTopic;
use tempfile::NamedTempFile;
use testkit::{Service, TestDatabase, run_to_end, until};
use tokio::{task::JoinSet, time::Instant};
use tokio_postgres::Client;

use crate::{
    brewctl::brewctl,
    shop::{BREW, INVENTORY, ORDERS, PAYMENTS, Shop},
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A topic with six partitions, and the outboxes that a publisher's settings name.
struct Site {
    kafka: KafkaOptions,
    topic: String,
    outboxes: Vec<TestDatabase>,
    config: NamedTempFile,
}

impl Site {
    async fn new(outbox_count: usize) -> Self {
        let kafka = KafkaOptions { partitions: 6, ..testkit::kafka() };
        let topic = testkit::topic(&kafka, None).await;
        let mut outboxes = Vec::new();
        let mut settings = format!("[kafka]\nbrokers = {:?}\n", kafka.brokers);
        for number in 0..outbox_count {
            let outbox = testkit::named_outbox(&format!("app-{number}")).await;
            settings += &format!("[sources.app{number}]\nurl = {:?}\n", outbox.url);
            outboxes.push(outbox);
        }

        let config = NamedTempFile::new().unwrap();
        std::fs::write(&config, settings).unwrap();
        Self { kafka, topic, outboxes, config }
    }

    /// Publishes one event for each of 60 keys.
    async fn publish(&self, outbox: usize) {
        let topic = &self.topic;
        let append = format!(
            "select outbox_append('{outbox}-' || key, '{topic}', '1') from generate_series(1, 60) key"
        );
        self.outboxes[outbox].execute(&append).await;
        testkit::drain(&self.outboxes[outbox].url, &self.kafka).await;
    }

    fn arguments<'a>(&'a self, more: &'a str) -> Vec<&'a str> {
        let config = self.config.path().to_str().unwrap();
        let common = ["outbox", "repartition", "--config", config, "--topic", &self.topic];
        common.into_iter().chain(more.split(' ')).collect()
    }

    fn start(&self, arguments: &str) -> Service {
        Service::start(BREW, &self.arguments(arguments), &[])
    }

    /// Returns the standard output after a success, or else the standard error.
    async fn run(&self, arguments: &str) -> Result<String, String> {
        let Output { status, stdout, stderr } = run_to_end(BREW, &self.arguments(arguments), &[]).await;
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if status.success() { Ok(text(stdout)) } else { Err(text(stderr)) }
    }

    async fn kill_at(&self, step: &str, arguments: &str) {
        let point = format!("repartition-{step}=return");
        let killed = run_to_end(BREW, &self.arguments(arguments), &[("FAILPOINTS", &point)]).await;
        assert_eq!(killed.status.code(), None, "{step}: {killed:?}");
    }

    async fn layout(&self, outbox: usize) -> Option<StoredTopic> {
        outbox::kafka::topic(&self.outboxes[outbox].client().await, &self.topic).await.unwrap()
    }

    async fn assert_layout(&self, outbox: usize, partitions: usize, cuts: &[Vec<i64>]) {
        let layout = self.layout(outbox).await.unwrap();
        assert_eq!((layout.partitions, layout.cuts.as_slice(), layout.problem), (partitions, cuts, None));
    }

    async fn is_paused(&self, outbox: usize) -> bool {
        self.outboxes[outbox].number("select count(paused_at) from outbox_control").await == 1
    }

    async fn ends(&self) -> Vec<i64> {
        let ranges = admin::offsets(&self.kafka, &self.topic, TIMEOUT).await.unwrap();
        ranges.into_iter().map(|range| range.end).collect()
    }

    /// Locks a shard of the first outbox as a running claim does, until the result is dropped.
    async fn claim(&self) -> Client {
        let claim = self.outboxes[0].client().await;
        claim.batch_execute("begin; select from outbox_shard where shard = 0 for update").await.unwrap();
        claim
    }
}

/// A member without Brew's client id, which commits only when the test tells it to.
struct OtherClient {
    member: Arc<ManualMember>,
    _polling: JoinSet<()>,
}

impl OtherClient {
    async fn join(site: &Site, group: &str) -> Self {
        let mut kafka = site.kafka.clone();
        kafka.client.insert("client_id".to_owned(), "other".into());
        let options = ConsumerOptions {
            group: group.to_owned(),
            topics: vec![site.topic.clone()],
            members: NonZeroUsize::MIN,
            batch_max_records: 1,
            batch_wait_ms: 0,
            dead_letter_aggregates_wait: false,
        };
        let member = Arc::new(ManualMember::new(&kafka, &options).unwrap());

        let mut polling = JoinSet::new();
        let polled = Arc::clone(&member);
        polling.spawn(async move { while polled.receive().await.is_ok() {} });
        until("the assignment", async || (!member.take_assigned().is_empty()).then_some(())).await;
        Self { member, _polling: polling }
    }

    /// Commits each partition's offset. A rebalance can drop a commit, so this repeats it until Kafka has it.
    async fn commit(&self, site: &Site, group: &str, offsets: &[i64]) {
        let observer = Group::new(&site.kafka, group).unwrap();
        until("the commit", async || {
            for (partition, offset) in (0..).zip(offsets) {
                self.member.commit(&TopicPartition { topic: site.topic.clone(), partition }, *offset);
            }
            let committed = observer.committed(std::slice::from_ref(&site.topic)).await.ok()?.offsets;
            (0..)
                .zip(offsets)
                .all(|(partition, offset)| committed.get(&site.topic, partition) == *offset)
                .then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn added_partitions_are_adopted_and_moved_keys_name_the_cut() {
    let site = Site::new(1).await;
    site.publish(0).await;
    let stopped = Group::new(&site.kafka, &site.topic).unwrap();
    testkit::commit(&stopped, [(site.topic.as_str(), 0, 1)].into_iter().collect(), "").await;
    admin::add_partitions(&site.kafka, &site.topic, 9).await.unwrap();
    site.publish(0).await;
    let ends = site.ends().await;
    assert_eq!(ends[6..], [0; 3]);

    let plan = site.run("--partitions 9 --dry-run").await.unwrap();
    assert!(plan.contains("outbox app0: would go from 6 to 9 partitions"), "{plan}");
    assert!(plan.contains(&format!("group {}: stopped, with another client", site.topic)), "{plan}");
    site.assert_layout(0, 6, &[]).await;

    site.run("--partitions 9 --why slow").await.unwrap();
    let again: serde_json::Value = site.run("--partitions 9 --json").await.unwrap().parse().unwrap();
    assert_eq!(again["outboxes"][0]["partitions_before"], 9);
    site.assert_layout(0, 9, &[ends[..6].to_vec()]).await;
    let audited = "select count(*) from outbox_decisions where action = 'repartition' and why = 'slow'";
    assert_eq!(site.outboxes[0].number(audited).await, 1);

    site.publish(0).await;
    let records = testkit::read(&site.topic).await;
    let moved = records.iter().find(|record| record.partition >= 6).unwrap();
    let old = records.iter().find(|record| record.key == moved.key).unwrap().partition;
    assert_eq!(moved.predecessors().unwrap().ends, [(old, ends[old as usize])]);
}

#[tokio::test]
async fn refusals_change_nothing() {
    let mut site = Site::new(1).await;
    site.publish(0).await;
    let outbox = &site.outboxes[0];
    let refuses = async |site: &Site, arguments: &str, reason: &str| {
        let refusal = site.run(arguments).await.unwrap_err();
        assert!(refusal.contains("nothing was changed") && refusal.contains(reason), "{refusal}");
    };
    refuses(&site, "--partitions 5", "Kafka cannot remove any").await;

    outbox
        .execute("insert into outbox_replicas (id, name, recent_rows) values (gen_random_uuid(), 'old/1', 0)")
        .await;
    refuses(&site, "--partitions 9", "old/1").await;
    outbox.execute("delete from outbox_replicas").await;

    let reader = format!("{}?options=-c%20role%3Dpg_read_all_data", outbox.url);
    let stranger = testkit::named_outbox("stranger").await;
    for (url, reason) in [(&reader, "grant update on"), (&stranger.url, "no selected outbox writes to")] {
        let command = format!("outbox repartition --topic {} --partitions 9 --url {url}", site.topic);
        let refusal = brewctl(outbox, &command).await.unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }

    let compacted = TopicSpec {
        name: format!("{}.compacted", site.topic),
        partitions: 6,
        replication: 1,
        min_in_sync: 1,
        retention_ms: 3_600_000,
        extra_bytes: 0,
        compacted: true,
    };
    let topic = std::mem::replace(&mut site.topic, compacted.name.clone());
    refuses(&site, "--partitions 9", "does not exist").await;
    admin::create(&site.kafka, &[compacted], TIMEOUT).await.unwrap();
    refuses(&site, "--partitions 9", "is compacted").await;
    site.topic = topic;

    outbox.execute("update outbox_control set kafka_cluster = 'production'").await;
    refuses(&site, "--partitions 9", "the Kafka cluster production").await;

    assert_eq!(site.ends().await.len(), 6);
    site.assert_layout(0, 6, &[]).await;
    assert_eq!(outbox.number("select count(*) from outbox_decisions").await, 0);
}

/// The second outbox has no layout yet, as after an upgrade. The third does not write to the topic.
#[tokio::test]
async fn same_command_finishes_a_run_that_was_killed_after_each_step() {
    let mut site = Site::new(3).await;
    site.kafka.client.insert("partitioner".to_owned(), "consistent_random".into());
    site.publish(0).await;
    site.publish(1).await;
    site.outboxes[1].execute("delete from outbox_topics").await;
    let ends = site.ends().await;

    for (step, is_paused) in [("bound", false), ("added", false), ("paused", true), ("drained", true)] {
        site.kill_at(step, "--partitions 9").await;
        for outbox in [0, 1] {
            site.assert_layout(outbox, 6, &[]).await;
            assert_eq!(site.is_paused(outbox).await, is_paused, "{step}");
        }
    }
    assert_eq!(site.layout(1).await.unwrap().partitioner, "consistent_random");

    site.kill_at("stored", "--partitions 9").await;
    assert!(site.is_paused(1).await);
    site.publish(0).await;
    let later_ends = site.ends().await;
    site.run("--partitions 9").await.unwrap();

    site.assert_layout(0, 9, &[ends]).await;
    site.assert_layout(1, 9, &[later_ends[..6].to_vec()]).await;
    assert!(!site.is_paused(0).await && !site.is_paused(1).await);
    assert_eq!(site.layout(2).await, None);
}

#[tokio::test]
async fn operators_pause_outlasts_a_killed_run_and_its_successor() {
    let site = Site::new(1).await;
    site.publish(0).await;
    let ends = site.ends().await;
    brewctl(&site.outboxes[0], "outbox pause --why incident").await.unwrap();

    site.kill_at("paused", "--partitions 9").await;
    let report = site.run("--partitions 9").await.unwrap();

    assert!(report.contains("stays paused"), "{report}");
    site.assert_layout(0, 9, &[ends]).await;
    assert_eq!(
        site.outboxes[0].number("select count(*) from outbox_control where paused_why = 'incident'").await,
        1
    );
}

#[tokio::test]
async fn run_whose_pause_was_interrupted_stores_no_cut() {
    let site = Site::new(1).await;
    site.publish(0).await;
    let ends = site.ends().await;
    let outbox = &site.outboxes[0];

    let claim = site.claim().await;
    let resumed = site.start("--partitions 9");
    outbox.until_blocked(1).await;
    brewctl(outbox, "outbox resume").await.unwrap();
    brewctl(outbox, "outbox pause").await.unwrap();
    drop(claim);
    assert_eq!(resumed.ended().await.code(), Some(1));
    site.assert_layout(0, 6, &[]).await;
    assert!(site.is_paused(0).await);
    brewctl(outbox, "outbox resume").await.unwrap();

    let claim = site.claim().await;
    let overtaken = site.start("--partitions 9");
    outbox.until_blocked(1).await;
    let successor = site.start("--partitions 12");
    outbox.until_blocked(2).await;
    drop(claim);
    assert_eq!(overtaken.ended().await.code(), Some(1));
    assert!(successor.ended().await.success());
    site.assert_layout(0, 12, &[ends]).await;
    assert!(!site.is_paused(0).await);
}

#[tokio::test]
async fn group_that_is_behind_delays_the_cut_but_no_event() {
    let site = Site::new(1).await;
    site.publish(0).await;
    let ends = site.ends().await;
    let group = format!("{}.billing", site.topic);
    let _member = OtherClient::join(&site, &group).await;

    let change = site.start("--partitions 9");
    let observer = Group::new(&site.kafka, &group).unwrap();
    let owns_all = async || (observer.description(&group).await.ok()?.partitions.len() == 9).then_some(());
    until("the new partitions' owner", owns_all).await;
    change.signal(Signal::SIGKILL);

    let refusal = site.run("--partitions 9 --timeout 7s").await.unwrap_err();
    assert!(refusal.contains(&format!("group {group} to commit the end of partition")), "{refusal}");
    assert!(refusal.contains("--ignore-group"), "{refusal}");
    assert_eq!(site.outboxes[0].number("select count(*) from outbox_decisions").await, 0);

    site.run(&format!("--partitions 9 --ignore-group {group}")).await.unwrap();
    site.assert_layout(0, 9, &[ends]).await;
}

#[tokio::test]
async fn pause_lasts_until_the_group_has_read_the_last_committed_record() {
    let site = Site::new(1).await;
    site.publish(0).await;
    admin::add_partitions(&site.kafka, &site.topic, 9).await.unwrap();
    let group = format!("{}.billing", site.topic);
    let member = OtherClient::join(&site, &group).await;
    let mut offsets = site.ends().await;
    member.commit(&site, &group, &offsets).await;

    let connect = Producer::connect_transactional(&site.kafka, "test", &site.topic, (TIMEOUT, TIMEOUT));
    let mut producer = connect.await.unwrap();
    let mut transact = async |count: usize| {
        let record =
            Record { partition: Some(0), ..Record::new(&site.topic, b"late", b"1", Headers::default()) };
        producer.begin().await.unwrap();
        assert!(producer.send(vec![record; count], Instant::now() + TIMEOUT).await.failure.is_none());
        if count == 1 { producer.commit(TIMEOUT).await } else { producer.abort(TIMEOUT).await }.unwrap();
    };

    // A record arrives while the command waits for a claim. Markers and aborted records follow it.
    let claim = site.claim().await;
    let interrupted = site.start("--partitions 9");
    site.outboxes[0].until_blocked(1).await;
    transact(1).await;
    transact(50).await;
    drop(claim);
    let is_waiting = "select count(*) from pg_stat_activity where datname = current_database()
                         and application_name = 'brew' and state = 'idle'
                         and clock_timestamp() - state_change > interval '1.5 seconds'";
    until("the wait", async || (site.outboxes[0].number(is_waiting).await == 1).then_some(())).await;
    assert!(site.is_paused(0).await);

    interrupted.signal(Signal::SIGINT);
    assert_eq!(interrupted.ended().await.code(), Some(1));
    assert!(!site.is_paused(0).await);
    site.assert_layout(0, 6, &[]).await;

    offsets[0] += 1;
    member.commit(&site, &group, &offsets).await;
    let report: serde_json::Value = site.run("--partitions 9 --json").await.unwrap().parse().unwrap();
    assert!(report["paused_ms"].as_u64().unwrap() < 5000, "{report}");
    site.assert_layout(0, 9, &[site.ends().await[..6].to_vec()]).await;
}

#[tokio::test]
async fn cuts_that_a_restore_has_undone_are_stored_again_at_the_present_ends() {
    let site = Site::new(1).await;
    site.publish(0).await;
    for count in [9, 12] {
        site.run(&format!("--partitions {count}")).await.unwrap();
        site.publish(0).await;
    }
    site.outboxes[0]
        .execute("update outbox_topics set partitions = 6, cuts = '[]', problem = 'restored'")
        .await;
    let ends = site.ends().await;

    site.run("--partitions 15").await.unwrap();
    site.assert_layout(0, 15, &[6, 9, 12].map(|count| ends[..count].to_vec())).await;
}

#[tokio::test]
async fn shop_completes_its_orders_while_its_topics_grow() {
    let shop = Shop::open().await;
    shop.customers.load(6, Duration::from_millis(100)).await;
    shop.await_final_orders().await;

    let grow = async {
        for (topic, writer) in events::topic::ALL.into_iter().zip([ORDERS, INVENTORY, PAYMENTS]) {
            let report = shop.brew(&format!("outbox repartition --topic {topic} --partitions 9")).await;
            let outboxes = Vec::from_iter(report.lines().filter(|line| line.starts_with("outbox ")));
            assert_eq!(outboxes, [format!("outbox {writer}: went from 6 to 9 partitions")]);
            assert!(report.contains("active, Brew's") && !report.contains("brew.answered"), "{report}");
        }
    };
    tokio::join!(grow, shop.customers.load(100, Duration::from_secs(10)));
    shop.customers.load(40, Duration::from_millis(400)).await;

    shop.assert_all_complete(146).await;
    let records = testkit::read(events::topic::ORDERS).await;
    assert_eq!(BTreeSet::from_iter(records.iter().map(|record| record.partition)).len(), 9);
}
