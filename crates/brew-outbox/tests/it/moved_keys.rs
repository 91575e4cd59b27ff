//! A consumer keeps each key's order when its topic gets more partitions.

use std::{
    num::NonZeroUsize,
    sync::atomic::{AtomicI32, Ordering::Relaxed},
    time::Duration,
};

use brew_outbox::{CancellationToken, Consumer, Failure, Message, consumer::each};
use events::header;
use messaging::{
    Headers, Offsets, Record, admin,
    consumer::keeps_order,
    dead_letter::{DeadLetter, redrive},
    group::Group,
    layout::{Cut, Layout},
    producer::Producer,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use testkit::{kafka, until, within};

use crate::restore::{Fixture, record};

const TIMEOUT: Duration = Duration::from_secs(30);

/// An event is a number, and its key is the last digit.
struct Topic {
    fixture: Fixture,
    group: Group,
    layout: Layout,
    /// The event that fails, and waits in the consumer's memory.
    stuck: AtomicI32,
    /// The events up to this one become dead letters.
    last_rejected: AtomicI32,
}

impl Topic {
    async fn new(partitions: usize) -> Self {
        let fixture = Fixture::with_partitions(partitions).await;
        let described = admin::describe_topics(&kafka(), &[&fixture.topic], TIMEOUT).await.unwrap();
        let topic_id = described[&fixture.topic].id;
        Self {
            group: Group::new(&kafka(), &fixture.topic).unwrap(),
            layout: Layout::from_stored(topic_id, partitions, "murmur2_random", &[]).unwrap(),
            fixture,
            stuck: AtomicI32::new(0),
            last_rejected: AtomicI32::new(0),
        }
    }

    fn names(&self) -> &[String] {
        std::slice::from_ref(&self.fixture.topic)
    }

    fn consumer(&self, members: usize) -> Consumer {
        let mut consumer = self.fixture.consumer.clone().event_id_header(header::EVENT_ID);
        consumer.options.members = NonZeroUsize::new(members).unwrap();
        consumer
    }

    async fn handle(&self, tx: &DatabaseTransaction, message: Message<'_, i32>) -> Result<(), Failure> {
        if *message.event <= self.last_rejected.load(Relaxed) {
            return Err(Failure::dead_letter("not yet"));
        }
        if *message.event == self.stuck.load(Relaxed) {
            tx.execute_unprepared("table missing").await?;
        }
        record(tx, message).await
    }

    async fn drain(&self) {
        let drain = self.consumer(1).drain(each(async |tx, message| self.handle(tx, message).await));
        tokio::time::timeout(TIMEOUT, drain).await.unwrap().unwrap();
    }

    /// Runs the consumer during `scenario`.
    async fn run(&self, members: usize, scenario: impl Future<Output = ()>) {
        let shutdown = CancellationToken::new();
        let handler = each(async |tx, message| self.handle(tx, message).await);
        let (consumed, ()) = tokio::join!(self.consumer(members).run(handler, shutdown.clone()), async {
            scenario.await;
            shutdown.cancel();
        });
        consumed.unwrap();
    }

    fn record<'a>(&'a self, number: &'a str) -> Record<'a> {
        let key = &number.as_bytes()[number.len() - 1..];
        let headers = Headers::default().with(header::EVENT_ID, number);
        Record::new(&self.fixture.topic, key, number.as_bytes(), headers)
    }

    fn routed<'a>(&'a self, layout: &Layout, numbers: &'a [String]) -> Vec<Record<'a>> {
        let mut records = Vec::from_iter(numbers.iter().map(|number| self.record(number)));
        records.iter_mut().for_each(|record| layout.route(record));
        records
    }

    async fn write(&self, layout: &Layout, first: i32, last: i32) {
        testkit::send(&kafka(), self.routed(layout, &texts(first, last))).await;
    }

    /// Leaves a marker at the end of each partition that gets a record.
    async fn write_transaction(&self, layout: &Layout, first: i32, last: i32, commits: bool) {
        let numbers = texts(first, last);
        let options = kafka();
        let connect =
            Producer::connect_transactional(&options, "test", &self.fixture.topic, (TIMEOUT, TIMEOUT));
        let mut producer = connect.await.unwrap();
        producer.begin().await.unwrap();
        let sent = producer.send(self.routed(layout, &numbers), tokio::time::Instant::now() + TIMEOUT).await;
        assert!(sent.acks.iter().all(Option::is_some), "{:?}", sent.why());
        if commits { producer.commit(TIMEOUT).await } else { producer.abort(TIMEOUT).await }.unwrap();
        producer.retire().await;

        // Only the markers let a reader reach the end.
        testkit::read(&self.fixture.topic).await;
    }

    /// Writes one event to `partition`, with the header `after` unless that is empty.
    async fn write_to(&self, partition: usize, number: i32, after: &str) {
        let number = number.to_string();
        let mut record = Record { partition: Some(partition), ..self.record(&number) };
        if !after.is_empty() {
            record.headers = record.headers.with(header::AFTER, after);
        }
        testkit::send(&kafka(), vec![record]).await;
    }

    /// Adds one partition, and returns the layout that follows `layout`.
    async fn cut(&self, layout: &Layout) -> Layout {
        let ends = self.group.ends(self.names()).await.unwrap();
        let mut next = Layout { partitions: layout.partitions + 1, ..layout.clone() };
        next.cuts.push(Cut { end_offsets: ends.iter().map(|(.., end)| end).collect() });
        admin::add_partitions(&kafka(), &self.fixture.topic, next.partitions).await.unwrap();
        next
    }

    async fn number(&self, sql: &str) -> i64 {
        self.fixture.database.number(sql).await
    }

    async fn until_applied(&self, count: i64) {
        let has_all = async || (self.number("select count(*) from seen").await >= count).then_some(());
        until("the events", has_all).await;
    }

    async fn until_members(&self, count: usize) -> Vec<String> {
        let members = async || self.group.members(&self.fixture.topic).await.ok();
        until("the members", async || members().await.filter(|found| found.len() == count)).await
    }
}

fn texts(first: i32, last: i32) -> Vec<String> {
    (first..=last).map(|number| number.to_string()).collect()
}

/// Both cuts end on markers, and one partition has only aborted records before the second.
#[tokio::test]
async fn new_and_rewound_consumers_drain_a_backlog_across_two_cuts_in_order() {
    let topic = Topic::new(2).await;
    topic.write_transaction(&topic.layout, 1, 1500, true).await;
    let second = topic.cut(&topic.layout).await;
    topic.write_transaction(&second, 9001, 9010, false).await;
    let third = topic.cut(&second).await;
    topic.write_transaction(&third, 1501, 1600, true).await;

    let layouts = [&topic.layout, &second, &third];
    let paths = texts(0, 9).into_iter().map(|key| layouts.map(|one| one.partition_of(key.as_bytes())));
    assert!(paths.into_iter().any(|[first, second, third]| first == third && first != second));

    topic.drain().await;
    topic.fixture.assert_applied_once_in_order(1600).await;

    // The operator leaves the stored offsets at the end.
    topic.fixture.database.execute("truncate seen, processed_outbox_ids").await;
    testkit::commit(&topic.group, topic.group.starts(topic.names()).await.unwrap(), "").await;
    topic.drain().await;
    topic.fixture.assert_applied_once_in_order(1600).await;
    assert_eq!(topic.number("select count(gap) from inbox_offsets").await, 0);
}

#[tokio::test]
async fn two_members_keep_the_order_through_two_cuts_and_a_restore() {
    let topic = Topic::new(2).await;
    let scenario = async {
        assert!(topic.until_members(2).await.iter().all(|member| keeps_order(member)));
        topic.write(&topic.layout, 1, 100).await;
        topic.until_applied(100).await;
        topic.fixture.back_up().await;

        topic.write(&topic.layout, 101, 1000).await;
        topic.until_applied(1000).await;
        let second = topic.cut(&topic.layout).await;
        topic.write(&second, 1001, 1100).await;
        let has_all = async || (topic.number("select count(*) from seen").await == 1100).then_some(());
        within(Duration::from_secs(10), "the added partition", has_all).await;

        let third = topic.cut(&second).await;
        topic.write(&third, 1101, 1200).await;
        topic.until_applied(1200).await;
        topic.fixture.assert_applied_once_in_order(1200).await;

        topic.fixture.restore().await;
        topic.until_applied(1200).await;
    };
    topic.run(2, scenario).await;
    topic.fixture.assert_applied_once_in_order(1200).await;
}

/// A failed transaction pauses and resumes every partition, and the second member causes a rebalance.
#[tokio::test]
async fn only_the_successors_partition_waits_and_its_offset_stops_at_the_successor() {
    let topic = Topic::new(3).await;
    topic.stuck.store(1, Relaxed);
    topic.write_to(0, 1, "").await;
    topic.write_to(1, 2, "").await;
    topic.write_to(1, 11, ";3;0:1").await;
    topic.write_to(1, 12, "").await;

    let scenario = async {
        topic.until_applied(1).await;
        let outage = "create sequence attempts;
                      create function fail() returns trigger language plpgsql as $$ begin raise 'away'; end $$;
                      create trigger fail before insert on processed_outbox_ids for each statement
                          when (nextval('attempts') <= 2) execute function fail()";
        topic.fixture.database.execute(outage).await;
        topic.write_to(2, 3, "").await;
        topic.until_applied(2).await;

        let with_second_member = async {
            topic.until_members(2).await;
            topic.write_to(2, 4, "").await;
            topic.until_applied(3).await;
            let committed = async || topic.group.committed(topic.names()).await.unwrap().offsets;
            let expected =
                Offsets::from_iter([0, 1, 2].map(|at| (topic.fixture.topic.as_str(), at, at.into())));
            until("the commits", async || (committed().await == expected).then_some(())).await;
            assert_eq!(topic.number("select next_offset from inbox_offsets where partition = 1").await, 1);
            assert_eq!(topic.number("select sum(number) from seen").await, 2 + 3 + 4);

            topic.stuck.store(0, Relaxed);
            topic.until_applied(6).await;
        };
        topic.run(1, with_second_member).await;
    };
    topic.run(1, scenario).await;
    topic.fixture.assert_applied_once_in_order(6).await;
    assert_eq!(topic.number("select count(gap) from inbox_offsets").await, 0);
}

/// The restore leaves partition 2 as it was, so that partition's own offset does not reveal it.
#[tokio::test]
async fn restore_undoes_predecessors_that_the_member_had_passed() {
    let topic = Topic::new(3).await;
    topic.fixture.back_up().await;
    topic.write_to(0, 1, "").await;
    topic.write_to(0, 2, "").await;
    topic.write_to(1, 11, ";3;0:2").await;

    let scenario = async {
        topic.until_applied(3).await;
        topic.fixture.restore().await;
        topic.write_to(2, 12, ";3;0:2").await;
        topic.until_applied(4).await;
    };
    topic.run(1, scenario).await;
    topic.fixture.assert_applied_once_in_order(4).await;
}

#[tokio::test]
async fn record_does_not_wait_for_expired_or_impossible_predecessors() {
    let topic = Topic::new(3).await;
    topic.stuck.store(1, Relaxed);
    topic.write_to(0, 1, "").await;
    topic.write_to(2, 2, "").await;
    admin::delete_records(&kafka(), &topic.fixture.topic, 2, 1).await.unwrap();

    let of_other_topic = format!("{:032x};3;0:1", 7);
    let headers = [";3;2:1", &of_other_topic, ";3;0:99", ";9;7:1", ";3;1:6", ";3;0:one"];
    for (number, after) in (3..).zip(headers) {
        topic.write_to(1, number, after).await;
    }
    topic.run(1, topic.until_applied(6)).await;
    assert_eq!(topic.number("select min(number)::bigint from seen").await, 3);
}

#[tokio::test]
async fn dead_letter_holds_its_key_in_every_partition_until_its_redrive() {
    let topic = Topic::new(2).await;
    topic.last_rejected.store(10, Relaxed);
    topic.write(&topic.layout, 1, 20).await;
    let second = topic.cut(&topic.layout).await;
    topic.write(&second, 21, 30).await;
    let third = topic.cut(&second).await;
    topic.write(&third, 31, 40).await;

    let name = &topic.fixture.topic;
    let until_letters = async |count: usize| {
        let read = async || testkit::read(&format!("{name}.restored.dlq")).await;
        let records = until("the dead letters", async || Some(read().await).filter(|all| all.len() >= count));
        Vec::from_iter(records.await.into_iter().filter_map(DeadLetter::read))
    };
    let consumer = topic.consumer(2);
    consumer.prepare_topics().await.unwrap();

    let scenario = async {
        let (rejected, held): (Vec<_>, Vec<_>) =
            until_letters(40).await.into_iter().partition(|letter| letter.reason.ends_with("not yet"));
        assert_eq!(rejected.len(), 10);
        topic.last_rejected.store(0, Relaxed);
        topic.until_members(2).await;

        // In the worst case, the later partitions' copies arrive first.
        redrive(&kafka(), name, &held, TIMEOUT).await.unwrap();
        until_letters(70).await;
        assert_eq!(topic.number("select count(*) from seen").await, 0);

        redrive(&kafka(), name, &rejected, TIMEOUT).await.unwrap();
        topic.until_applied(40).await;
    };
    topic.run(2, scenario).await;
    topic.fixture.assert_applied_once_in_order(40).await;
    assert_eq!(topic.number("select count(*) from dead_letter_waits").await, 0);
}
