//! Tests that `inbox-receiver` keeps the order of keys that move when their topic gets more partitions.

use std::time::{Duration, SystemTime};

use events::header;
use messaging::{
    Headers, Offsets, Record, admin,
    group::Group,
    layout::{Cut, Layout},
};
use nix::sys::signal::Signal;
use serde_json::Value;
use testkit::{Behaviour, Service, free_address, until};

use crate::{brewctl::brewctl, receiver::Application};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Writes to an application's topic as a publisher would. A key's events have the bodies 1, 2, 3 and so on.
struct Publisher<'a> {
    app: &'a Application,
    layout: Layout,
    keys: Vec<String>,
    rounds: usize,
}

impl<'a> Publisher<'a> {
    /// Starts with 6 partitions and 20 keys.
    async fn new(app: &'a Application) -> Self {
        admin::add_partitions(&app.kafka, &app.topic, 6).await.unwrap();
        let topic_id =
            admin::describe_topics(&app.kafka, &[&app.topic], TIMEOUT).await.unwrap()[&app.topic].id;
        let layout = Layout::from_stored(topic_id, 6, "murmur2_random", &[]).unwrap();
        Self { app, layout, keys: (10..30).map(|number| format!("k{number}")).collect(), rounds: 0 }
    }

    fn partitions_of(&self, key: &str) -> [usize; 3] {
        [6, 9, 12].map(|partitions| Layout { partitions, ..self.layout.clone() }.partition_of(key.as_bytes()))
    }

    /// Finds a key that moves to an added partition at 9, and moves back at 12.
    fn returning_key(&self) -> String {
        let returns = |key: &String| matches!(self.partitions_of(key), [first, 6..9, last] if first == last);
        (0..1000).map(|number| format!("k{number}")).find(returns).unwrap()
    }

    async fn ends(&self) -> Vec<i64> {
        let ranges = admin::offsets(&self.app.kafka, &self.app.topic, TIMEOUT).await.unwrap();
        ranges.into_iter().map(|range| range.end).collect()
    }

    async fn repartition(&mut self, partitions: usize) {
        self.layout.cuts.push(Cut { end_offsets: self.ends().await });
        self.layout.partitions = partitions;
        admin::add_partitions(&self.app.kafka, &self.app.topic, partitions).await.unwrap();
    }

    /// Sends the next `rounds` events of every key.
    async fn send(&mut self, rounds: usize) {
        let bodies = Vec::from_iter((1..=rounds).map(|round| (self.rounds + round).to_string()));
        self.rounds += rounds;

        let mut records = Vec::new();
        for body in &bodies {
            for key in &self.keys {
                let headers = Headers::default().with(header::EVENT_ID, format!("{key}={body}"));
                let mut record = Record::new(&self.app.topic, key.as_bytes(), body.as_bytes(), headers);
                self.layout.route(&mut record);
                records.push(record);
            }
        }
        testkit::send(&self.app.kafka, records).await;
    }

    /// Sends `rounds` events of every key with each of 6, 9 and 12 partitions.
    async fn send_across_two_cuts(&mut self, rounds: usize) {
        self.send(rounds).await;
        for partitions in [9, 12] {
            self.repartition(partitions).await;
            self.send(rounds).await;
        }
    }

    async fn until_read(&self) {
        let end: i64 = self.ends().await.into_iter().sum();
        let stored = "select coalesce(sum(next_offset), 0)::bigint from inbox_offsets";
        until("the stored offsets", async || (self.app.database.number(stored).await == end).then_some(()))
            .await;
    }

    /// Waits for each key's events from number `first` on, and asserts their order.
    async fn assert_applied_from(&self, first: usize) {
        let events_of = |key| (first..=self.rounds).map(move |body| format!("{key}={body}"));
        let expected = Vec::from_iter(self.keys.iter().flat_map(events_of));
        let all = async || Some(self.app.applied().await).filter(|applied| applied.len() >= expected.len());
        assert_eq!(until("every event", all).await, expected);
    }
}

async fn stop(receiver: Service) {
    receiver.signal(Signal::SIGTERM);
    assert!(receiver.ended().await.success());
}

#[tokio::test]
async fn new_and_restored_receivers_read_a_backlog_across_two_cuts_in_order() {
    let app = Application::new().await;
    let mut publisher = Publisher::new(&app).await;
    publisher.send_across_two_cuts(2).await;

    let _receiver = app.start_receiver(&[]);
    publisher.assert_applied_from(1).await;
    publisher.until_read().await;

    app.database.execute("truncate inbox_offsets, processed_outbox_ids, effects").await;
    publisher.assert_applied_from(1).await;
    publisher.until_read().await;
    assert_eq!(app.database.number("select count(gap) from inbox_offsets").await, 0);
}

#[tokio::test]
async fn rewound_receiver_applies_lost_events_in_order() {
    let app = Application::new().await;
    let mut publisher = Publisher::new(&app).await;
    publisher.send_across_two_cuts(1).await;
    let receiver = app.start_receiver(&[]);
    publisher.until_read().await;
    stop(receiver).await;

    app.database.execute("delete from effects; delete from processed_outbox_ids").await;
    let starts = Offsets::from_iter((0..12).map(|partition| (app.topic.as_str(), partition, 0)));
    testkit::commit(&Group::new(&app.kafka, &app.consumer).unwrap(), starts, "").await;
    let _receiver = app.start_receiver(&[]);
    publisher.assert_applied_from(1).await;
}

#[tokio::test]
async fn start_from_skips_predecessors_but_no_record_of_a_later_partition() {
    let app = Application::new().await;
    let start_from_now = || {
        let now = humantime::format_rfc3339_micros(SystemTime::now()).to_string();
        app.start_receiver(&[("BREW__START_FROM", &now)])
    };
    let mut publisher = Publisher::new(&app).await;
    publisher.send(1).await;
    publisher.repartition(9).await;
    let receiver = start_from_now();
    publisher.send(1).await;
    publisher.assert_applied_from(2).await;
    stop(receiver).await;

    publisher.repartition(12).await;
    publisher.send(2).await;
    let _receiver = start_from_now();
    publisher.assert_applied_from(2).await;
}

#[tokio::test]
async fn parked_event_holds_its_key_in_every_partition_until_a_redrive() {
    let app = Application::new().await;
    let mut publisher = Publisher::new(&app).await;
    let key = publisher.returning_key();
    publisher.keys = vec![key.clone()];
    app.answer("1", 422);
    let _receiver = app.start_receiver(&[]);
    publisher.send(2).await;
    publisher.until_read().await;

    // This imitates a recreated topic. An added partition must join its generation.
    let recreate = "update inbox_offsets set generation = now(); update inbox_waiting set generation = now()";
    app.database.execute(recreate).await;
    for partitions in [9, 12] {
        publisher.repartition(partitions).await;
        publisher.send(2).await;
    }
    // A 1.6.0 publisher writes no header.
    publisher.layout.cuts.clear();
    publisher.send(1).await;
    publisher.until_read().await;

    assert_eq!(app.posted(), [format!("{key}=1")]);
    let status: Value =
        serde_json::from_str(&brewctl(&app.database, "inbox status --json").await.unwrap()).unwrap();
    assert_eq!(status[0]["events"][0]["blocks"], 6, "{status}");

    app.handler.set_behaviour(|_| Behaviour::Apply);
    brewctl(&app.database, "dlq redrive --all").await.unwrap();
    publisher.assert_applied_from(1).await;
}

#[tokio::test]
async fn key_that_moved_up_without_the_header_waits_behind_its_parked_event() {
    let app = Application::new().await;
    let mut publisher = Publisher::new(&app).await;
    publisher.keys = vec![publisher.returning_key()];
    app.answer("3", 422);
    let _receiver = app.start_receiver(&[]);
    publisher.send(3).await;
    publisher.until_read().await;

    // The fourth event gets a lower offset than the third.
    publisher.repartition(9).await;
    publisher.layout.cuts.clear();
    publisher.send(1).await;
    publisher.until_read().await;

    app.handler.set_behaviour(|_| Behaviour::Apply);
    brewctl(&app.database, "dlq redrive --all").await.unwrap();
    publisher.assert_applied_from(1).await;
}

#[tokio::test]
async fn waiting_events_join_a_newer_generation_with_their_partition() {
    let app = Application::new().await;
    let mut publisher = Publisher::new(&app).await;
    publisher.keys.truncate(1);
    app.answer("2", 422);
    let receiver = app.start_receiver(&[]);
    publisher.send(2).await;
    publisher.until_read().await;
    stop(receiver).await;

    // Another partition was truncated, and the database has lost the key's first event.
    let [partition, ..] = publisher.partitions_of(&publisher.keys[0]);
    let changes = format!(
        "update inbox_offsets set generation = now() where partition <> {partition};
         update inbox_offsets set next_offset = 0; truncate processed_outbox_ids, effects"
    );
    app.database.execute(&changes).await;
    let _receiver = app.start_receiver(&[]);
    publisher.until_read().await;

    assert_eq!(app.applied().await, [format!("{}=1", publisher.keys[0])]);
    assert_eq!(app.database.number("select count(*) from inbox_waiting").await, 1);
}

#[tokio::test]
async fn hold_without_a_waiting_event_applies_in_the_new_partition() {
    let app = Application::new().await;
    let mut publisher = Publisher::new(&app).await;
    let key = publisher.returning_key();
    publisher.keys = vec![key.clone()];
    let [partition, ..] = publisher.partitions_of(&key);
    let hold = format!(
        "insert into dead_letter_waits (consumer, topic, aggregate_id, partition, record_offset)
         values ('{}', '{}', '{key}', {partition}, 0)",
        app.consumer, app.topic
    );
    app.database.execute(&hold).await;
    publisher.repartition(9).await;
    publisher.send(2).await;

    let _receiver = app.start_receiver(&[]);
    publisher.until_read().await;
    assert_eq!(app.posted(), [""; 0]);

    app.database.execute(&format!("delete from dead_letter_waits where partition = {partition}")).await;
    publisher.assert_applied_from(1).await;
}

#[tokio::test]
async fn two_receivers_keep_the_order_of_events_from_kafka_and_of_waiting_events() {
    let app = Application::new().await;
    let mut publisher = Publisher::new(&app).await;
    // The events of half of the keys wait in the database, behind their second one.
    app.handler.set_behaviour(|event| {
        let is_rejected = event.body == "2" && event.key.as_str() < "k20";
        if is_rejected { Behaviour::Answer(422) } else { Behaviour::Apply }
    });
    publisher.send_across_two_cuts(2).await;

    // The pause lets both receivers get their partitions first.
    let pause = format!(
        "insert into inbox_consumers (consumer, topics, is_paused) values ('{}', '{{}}', true)",
        app.consumer
    );
    app.database.execute(&pause).await;
    let _receivers =
        [free_address(), free_address()].map(|admin| app.start_receiver(&[("BREW__ADMIN__ADDRESS", &admin)]));
    let group = Group::new(&app.kafka, &app.consumer).unwrap();
    until("two members", async || {
        group.members(&app.consumer).await.ok().filter(|members| members.len() == 2)
    })
    .await;
    app.database.execute("update inbox_consumers set is_paused = false").await;
    publisher.until_read().await;
    let waiting = async || app.database.number("select count(*) from inbox_waiting").await;
    until("the events of the rejected keys", async || (waiting().await == 10 * 5).then_some(())).await;

    app.handler.set_behaviour(|_| Behaviour::Apply);
    brewctl(&app.database, "inbox redrive --all").await.unwrap();
    publisher.assert_applied_from(1).await;
}
