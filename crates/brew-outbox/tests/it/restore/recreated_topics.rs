//! A topic is deleted and created again, so the offsets in the consumer's database refer to records that are gone.

use std::time::Duration;

use brew_outbox::{
    CancellationToken, Failure, KafkaOptions, Message,
    consumer::{Consumption, Envelope, each},
};
use database::Decider;
use inbox::decisions::Action;
use messaging::{
    Offsets, admin,
    dead_letter::{DeadLetter, redrive},
    group::Group,
};
use testkit::until;

use super::{Fixture, record};

const TIMEOUT: Duration = Duration::from_secs(30);
const GAPS: &str = "select count(*) from inbox_offsets where gap like 'the topic was recreated%'";
const HOLDS: &str = "select count(*) from dead_letter_waits";

impl Fixture {
    async fn recreate_topic(&self, partitions: usize) {
        let kafka = KafkaOptions { partitions, ..testkit::kafka() };
        admin::delete(&kafka, &[&self.topic], TIMEOUT).await.unwrap();
        let is_deleted = async || !admin::topics(&kafka, TIMEOUT).await.unwrap().contains_key(&self.topic);
        until("the deletion", async || is_deleted().await.then_some(())).await;
        testkit::make_topic(&kafka, &self.topic).await;
    }

    async fn publish_and_drain(&self, first: i64, last: i64) -> Consumption {
        self.publish(&self.append_sql(first, last)).await;
        self.consumer.clone().drain(each(record)).await.unwrap()
    }

    /// Leaves the dead letters 10 and 20 from the old topic, and 30 from the new one. They have the same key.
    async fn with_held_key(new_partitions: usize) -> (Self, Vec<DeadLetter>) {
        let mut fixture = Self::with_partitions(1).await;
        fixture.consumer.options.dead_letter_aggregates_wait = true;
        fixture.publish(&fixture.append_sql(1, 20)).await;
        let reject_ten = each(async |tx, message: Message<'_, i32>| match message.event {
            10 => Err(Failure::dead_letter("not yet")),
            _ => record(tx, message).await,
        });
        assert_eq!(fixture.consumer.clone().drain(reject_ten).await.unwrap().dead_letters, 2);

        fixture.recreate_topic(new_partitions).await;
        assert_eq!(fixture.publish_and_drain(30, 31).await, Consumption { records: 2, dead_letters: 1 });
        let mut letters = testkit::read(&format!("{}.restored.dlq", fixture.topic)).await;
        letters.sort_by_key(|letter| letter.outbox_id());
        (fixture, letters.into_iter().filter_map(DeadLetter::read).collect())
    }

    async fn redrive_and_drain(&self, letters: &[DeadLetter]) {
        redrive(&testkit::kafka(), &self.topic, letters, TIMEOUT).await.unwrap();
        self.consumer.clone().drain(each(record)).await.unwrap();
    }
}

/// Kafka deletes a group's offsets with their topic, but a consumer's last commit can arrive after that.
async fn assert_stopped_consumer_reads_new_topic(new_records: i64, has_late_commit: bool) {
    let fixture = Fixture::with_partitions(1).await;
    fixture.publish_and_drain(1, 10).await;
    fixture.recreate_topic(1).await;
    if has_late_commit {
        let group = Group::new(&testkit::kafka(), &fixture.topic).unwrap();
        testkit::commit(&group, Offsets::from_iter([(fixture.topic.as_str(), 0, 10)]), "brew-inbox").await;
    }

    fixture.publish_and_drain(11, 10 + new_records).await;
    fixture.assert_applied_once_in_order(10 + new_records).await;
    assert_eq!(fixture.database.number(GAPS).await, 1);
    assert_eq!(fixture.database.number("select next_offset from inbox_offsets").await, new_records);
    assert_eq!(fixture.consumer.clone().drain(each(record)).await.unwrap().records, 0);
}

#[tokio::test]
async fn stopped_consumer_reports_a_recreated_topic_as_a_gap() {
    assert_stopped_consumer_reads_new_topic(20, false).await;
}

#[tokio::test]
async fn stopped_consumer_reads_a_longer_topic_from_its_start() {
    assert_stopped_consumer_reads_new_topic(20, true).await;
}

#[tokio::test]
async fn stopped_consumer_reads_a_shorter_topic_from_its_start() {
    assert_stopped_consumer_reads_new_topic(5, true).await;
}

#[tokio::test]
async fn running_consumer_reads_a_recreated_topic_from_its_start() {
    let (fixture, shutdown) = (Fixture::with_partitions(1).await, CancellationToken::new());
    let until_number = async |sql: &str, expected: i64| {
        until(sql, async || (fixture.database.number(sql).await == expected).then_some(())).await;
    };
    fixture.publish(&fixture.append_sql(1, 10)).await;
    let consumer = tokio::spawn(fixture.consumer.clone().run(each(record), shutdown.clone()));
    until_number("select count(*) from seen", 10).await;

    fixture.recreate_topic(1).await;
    fixture.publish(&fixture.append_sql(11, 40)).await;
    until_number("select count(*) from seen where number = 40", 1).await;
    shutdown.cancel();
    consumer.await.unwrap().unwrap();
    fixture.assert_applied_once_in_order(40).await;
    assert_eq!(fixture.database.number(GAPS).await, 1);
}

#[tokio::test]
async fn restore_is_noticed_although_the_backup_has_a_higher_offset_of_the_old_topic() {
    let fixture = Fixture::with_partitions(1).await;
    fixture.publish_and_drain(1, 20).await;
    fixture.back_up().await;
    fixture.recreate_topic(1).await;
    fixture.publish_and_drain(21, 25).await;

    fixture.restore().await;
    fixture.publish_and_drain(26, 26).await;
    fixture.assert_applied_once_in_order(26).await;
}

/// Version 1.6.0 stored no topic id.
#[tokio::test]
async fn offset_without_a_topic_id_is_kept_and_gets_the_id() {
    let fixture = Fixture::with_partitions(1).await;
    fixture.publish_and_drain(1, 10).await;
    fixture.database.execute("update inbox_offsets set topic_id = null").await;
    assert_eq!(fixture.consumer.clone().drain(each(record)).await.unwrap().records, 0);
    assert_eq!(fixture.database.number("select count(gap) from inbox_offsets").await, 0);

    fixture.recreate_topic(1).await;
    fixture.publish_and_drain(11, 12).await;
    assert_eq!(fixture.database.number(GAPS).await, 1);
}

#[tokio::test]
async fn new_topic_waits_for_the_redrive_of_the_old_topics_dead_letters() {
    let (fixture, letters) = Fixture::with_held_key(1).await;
    fixture.redrive_and_drain(&letters[..2]).await;
    fixture.assert_applied_once_in_order(22).await;
    assert_eq!(fixture.database.number(HOLDS).await, 0);
}

#[tokio::test]
async fn key_in_another_partition_waits_for_the_discard_of_the_old_topics_dead_letters() {
    let (fixture, letters) = Fixture::with_held_key(6).await;
    let mut client = fixture.database.client().await;
    for DeadLetter { received, origin, first_place, .. } in &letters[..2] {
        let place = received.place();
        let event = Envelope::from_headers(received.header_pairs()).unwrap();
        let letter = inbox::decisions::DeadLetter { place: &place, origin, first_place, event: Some(&event) };
        let decider = Decider { who: "ada", why: "obsolete" };
        inbox::decisions::record_decision(&mut client, "restored", Action::Discard, letter, decider)
            .await
            .unwrap();
    }

    fixture.redrive_and_drain(&letters[2..]).await;
    fixture.assert_applied_once_in_order(20).await;
    assert_eq!(fixture.database.number(HOLDS).await, 0);
}
