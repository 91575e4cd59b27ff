//! Tests which events `brewctl inbox replay` selects, and when it refuses. `privileges/test_replay.py` covers crashes,
//! restores and roles.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use brew_outbox::{Consumer, Message, consumer::each, sea_orm::ConnectionTrait};
use events::header;
use messaging::{
    Headers, Record, admin,
    dead_letter::DeadLetters,
    group::{Group, GroupOffset},
};
use operations::timestamp;
use testkit::{Behaviour, until};

use crate::{brewctl::brewctl, receiver::Application};

/// The labels of the counts that the command prints.
const LABELS: [&str; 5] =
    ["replayed", "unselected", "discarded", "copies of earlier events", "not applied yet"];

/// A consumer whose records and ids have chosen times. Times are minutes before the test's start.
struct Timeline {
    app: Application,
    start: SystemTime,
}

/// A record for [`Timeline::publish`]. Its event has the form `key=body`, which is also its id.
#[derive(Clone, Default)]
struct Published {
    event: &'static str,
    minutes_ago: u64,
    partition: usize,
    headers: Vec<(&'static str, String)>,
}

fn at(minutes_ago: u64, event: &'static str) -> Published {
    Published { event, minutes_ago, ..Published::default() }
}

impl Published {
    fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }
}

impl Timeline {
    async fn new() -> Self {
        Self { app: Application::new().await, start: SystemTime::now() }
    }

    fn time(&self, minutes_ago: u64) -> String {
        timestamp::format(self.start - Duration::from_mins(minutes_ago))
    }

    async fn publish(&self, events: &[Published]) {
        self.publish_to(&self.app.topic, events).await;
    }

    async fn publish_to(&self, topic: &str, events: &[Published]) {
        for Published { event, minutes_ago, partition, headers } in events {
            let (key, body) = event.split_once('=').unwrap();
            let id = Headers::default().with(header::EVENT_ID, event);
            let headers = headers.iter().fold(id, |all, (name, value)| all.with(name, value));
            let time = (self.start - Duration::from_mins(*minutes_ago)).duration_since(UNIX_EPOCH).unwrap();
            let record = Record {
                partition: Some(*partition),
                timestamp_ms: Some(time.as_millis() as i64),
                ..Record::new(topic, key.as_bytes(), body.as_bytes(), headers)
            };
            testkit::send(&self.app.kafka, vec![record]).await;
        }
    }

    /// Stores ids, as a consumer with its own client would have done at that time.
    async fn accept(&self, minutes_ago: u64, events: &[&str]) {
        let insert = format!(
            "insert into processed_outbox_ids
             select 0, '', inbox_event_uuid(event), '{}', '{}' from unnest(array['{}']) event",
            self.app.consumer,
            self.time(minutes_ago),
            events.join("', '")
        );
        self.app.database.execute(&insert).await;
    }

    fn group(&self) -> Group {
        Group::new(&self.app.kafka, &self.app.consumer).unwrap()
    }

    async fn commit(&self, offsets: &[i64]) {
        let offsets = (0..).zip(offsets).map(|(partition, offset)| (&*self.app.topic, partition, *offset));
        testkit::commit(&self.group(), offsets.collect(), "").await;
    }

    async fn offsets(&self, topic: &str) -> Vec<GroupOffset> {
        self.group().survey(topic, None).await.unwrap().values().map(|log| log.committed).collect()
    }

    async fn replay(&self, minutes_ago: u64, options: &str) -> Result<String, String> {
        let since = self.time(minutes_ago);
        let line = format!("inbox replay --of {} --why test --since {since} {options}", self.app.consumer);
        brewctl(&self.app.database, line.trim_end()).await
    }

    /// Checks that the dry run and the replay both have the objection, and that neither changes anything.
    async fn assert_refused(&self, minutes_ago: u64, options: &str, objection: &str) {
        let before = self.state().await;
        let dry_run = self.replay(minutes_ago, format!("--dry-run {options}").trim_end()).await.unwrap();
        assert!(
            dry_run.lines().any(|line| line.starts_with("would refuse") && line.contains(objection)),
            "{dry_run}"
        );
        let error = self.replay(minutes_ago, options).await.unwrap_err();
        assert!(error.contains(objection), "{error}");
        assert_eq!(self.state().await, before);
    }

    async fn state(&self) -> (Vec<GroupOffset>, i64, i64) {
        let database = &self.app.database;
        let ids = database.number("select count(*) from processed_outbox_ids").await;
        (
            self.offsets(&self.app.topic).await,
            ids,
            database.number("select count(*) from inbox_replays").await,
        )
    }

    /// Checks that the consumer has exactly `events` to apply again.
    async fn assert_awaiting(&self, events: &[&str]) {
        let differences = format!(
            "select count(*) from inbox_awaiting_replay('{}') id
               full join unnest('{{{}}}'::text[]) event on inbox_event_uuid(event) = id
              where id is null or event is null",
            self.app.consumer,
            events.join(",")
        );
        assert_eq!(self.app.database.number(&differences).await, 0, "{events:?}");
    }

    /// `a=1` to `a=3` and `b=1` to `b=3` were published and applied 30, 20 and 10 minutes ago.
    async fn with_two_keys() -> Self {
        let timeline = Self::new().await;
        for (minutes_ago, events) in [(30, ["a=1", "b=1"]), (20, ["a=2", "b=2"]), (10, ["a=3", "b=3"])] {
            timeline.publish(&events.map(|event| at(minutes_ago, event))).await;
            timeline.accept(minutes_ago, &events).await;
        }
        timeline.commit(&[6]).await;
        timeline
    }
}

fn counts(output: &str) -> [u64; 5] {
    LABELS.map(|label| {
        let count = output.lines().find_map(|line| line.strip_prefix(label)?.trim().parse().ok());
        count.unwrap_or_else(|| panic!("{label}: {output}"))
    })
}

#[tokio::test]
async fn replay_selects_by_time_and_key_and_is_repeated_only_on_request() {
    let timeline = Timeline::with_two_keys().await;
    let topic = &timeline.app.topic;
    timeline.publish(&[at(5, "a=2"), at(5, "a=4")]).await;

    let before = timeline.state().await;
    let dry_run = timeline.replay(25, "--key a --dry-run").await.unwrap();
    assert_eq!((counts(&dry_run), timeline.state().await), ([2, 2, 0, 0, 1], before), "{dry_run}");
    assert!(!dry_run.contains("would refuse") && !dry_run.contains("warning"), "{dry_run}");

    assert_eq!(counts(&timeline.replay(25, "--key a").await.unwrap()), [2, 2, 0, 0, 1]);
    timeline.assert_awaiting(&["a=2", "a=3"]).await;
    assert_eq!(timeline.offsets(topic).await, [GroupOffset::Reset(2)]);
    assert!(brewctl(&timeline.app.database, "audit").await.unwrap().contains("replay"));

    // A narrower replay keeps the events that the first one awaits, and does not move the group forward.
    assert_eq!(counts(&timeline.replay(15, "").await.unwrap()), [2, 0, 0, 1, 1]);
    timeline.assert_awaiting(&["a=2", "a=3", "b=3"]).await;
    assert_eq!(timeline.offsets(topic).await, [GroupOffset::Reset(2)]);

    timeline.accept(0, &["a=2", "a=3", "b=3", "a=4"]).await;
    timeline.commit(&[8]).await;
    assert!(timeline.replay(25, "--key a --key a").await.unwrap().contains("already done"));
    timeline.assert_awaiting(&[]).await;
    timeline.replay(25, "--key a --again").await.unwrap();
    timeline.assert_awaiting(&["a=2", "a=3", "a=4"]).await;
}

#[tokio::test]
async fn replay_until_a_time_leaves_the_later_events_applied() {
    let timeline = Timeline::with_two_keys().await;
    let output = timeline.replay(35, &format!("--until {} --out-of-order", timeline.time(25))).await.unwrap();
    assert_eq!(counts(&output), [2, 4, 0, 0, 0]);
    timeline.assert_awaiting(&["a=1", "b=1"]).await;

    // The offset 0 must still show that the consumer reads this topic.
    assert_eq!(timeline.offsets(&timeline.app.topic).await, [GroupOffset::Reset(0)]);
    assert_eq!(counts(&timeline.replay(35, "").await.unwrap()), [6, 0, 0, 0, 0]);
}

#[tokio::test]
async fn replay_leaves_out_copies_of_earlier_events_and_reports_late_ones() {
    let timeline = Timeline::new().await;
    let created =
        |minutes_ago, event| at(minutes_ago, event).with(header::CREATED_AT, timeline.time(minutes_ago));
    let republished = |first: Published| Published { minutes_ago: 10, ..first };
    let redriven =
        republished(created(45, "c=1")).with(header::REDRIVEN_FROM, format!("{}/0/2", timeline.app.topic));
    timeline.publish(&[created(55, "a=1"), created(50, "b=1"), created(45, "c=1"), created(10, "d=1")]).await;
    timeline.accept(55, &["a=1"]).await;
    timeline.accept(9, &["b=1", "c=1", "d=1"]).await;
    timeline.commit(&[4]).await;

    // Only the consumer's lag leads the command to these two events.
    let advice = format!("--since {} includes them", timeline.time(50));
    let output = timeline.replay(15, "--dry-run").await.unwrap();
    assert!(output.contains("2 event(s) from before the range") && output.contains(&advice), "{output}");

    timeline.publish(&[republished(created(55, "a=1")), republished(created(50, "b=1")), redriven]).await;
    timeline.commit(&[7]).await;
    let output = timeline.replay(15, "").await.unwrap();
    assert_eq!(counts(&output), [1, 0, 0, 3, 0]);
    assert!(output.contains("2 event(s) from before the range"), "{output}");
    timeline.assert_awaiting(&["d=1"]).await;
}

#[tokio::test]
async fn replay_changes_only_the_offsets_that_it_needs() {
    let timeline = Timeline::with_two_keys().await;
    let Application { kafka, topic, .. } = &timeline.app;
    let [unselected, without_inbox] = [testkit::topic(kafka, None).await, testkit::topic(kafka, None).await];
    timeline.publish_to(&unselected, &[at(10, "c=1")]).await;
    timeline.publish_to(&without_inbox, &[at(10, "d=1")]).await;
    timeline.accept(10, &["c=1"]).await;
    let ends = [(&*unselected, 0, 1), (&*without_inbox, 0, 1)];
    testkit::commit(&timeline.group(), ends.into_iter().collect(), "").await;

    // The consumer has no offset in these partitions. It has applied the event in the second one.
    admin::add_partitions(kafka, topic, 3).await.unwrap();
    timeline
        .publish(&[Published { partition: 1, ..at(20, "e=1") }, Published { partition: 2, ..at(10, "f=1") }])
        .await;
    timeline.accept(10, &["f=1"]).await;

    timeline.replay(15, &format!("--topic {topic} --topic {without_inbox}")).await.unwrap();
    timeline.assert_awaiting(&["a=3", "b=3", "f=1"]).await;
    assert_eq!(
        timeline.offsets(topic).await,
        [GroupOffset::Reset(4), GroupOffset::Missing, GroupOffset::Reset(0)]
    );
    for other in [unselected, without_inbox] {
        assert_eq!(timeline.offsets(&other).await, [GroupOffset::Reset(1)]);
    }
}

/// The successor's timestamp is earlier than its predecessor's, as a connector's timestamp column allows.
#[tokio::test]
async fn replay_includes_a_moved_keys_later_events_and_warns_an_own_client_of_their_order() {
    let timeline = Timeline::new().await;
    admin::add_partitions(&timeline.app.kafka, &timeline.app.topic, 2).await.unwrap();
    let successor = Published { partition: 1, ..at(20, "a=2") }.with(header::AFTER, ";2;0:1");
    timeline.publish(&[at(10, "a=1"), Published { partition: 1, ..at(30, "b=1") }, successor]).await;
    timeline.accept(5, &["a=1", "a=2"]).await;
    timeline.accept(30, &["b=1"]).await;
    timeline.commit(&[1, 2]).await;

    timeline.assert_refused(15, "", "--out-of-order").await;
    timeline.replay(15, "--out-of-order").await.unwrap();
    timeline.assert_awaiting(&["a=1", "a=2"]).await;
    assert_eq!(timeline.offsets(&timeline.app.topic).await, [GroupOffset::Reset(0), GroupOffset::Reset(1)]);
}

#[tokio::test]
async fn replay_refuses_to_apply_an_unselected_event() {
    let timeline = Timeline::with_two_keys().await;
    timeline.publish(&[at(5, "b=4").with(header::EVENT_TYPE, "viewed")]).await;
    timeline.commit(&[7]).await;

    let whole = timeline.replay(15, "--dry-run").await.unwrap();
    assert!(whole.contains("has passed 1 selected event(s)") && !whole.contains("would refuse"), "{whole}");
    timeline.assert_refused(15, "--key a", "ignores (viewed)").await;
    timeline.replay(15, "--key a --ignore-type viewed").await.unwrap();
    timeline.assert_awaiting(&["a=3"]).await;
}

#[tokio::test]
async fn replay_refuses_a_range_that_may_have_expired() {
    let timeline = Timeline::with_two_keys().await;
    let Application { kafka, topic, consumer, database, .. } = &timeline.app;
    admin::delete_records(kafka, topic, 0, 2).await.unwrap();
    assert!(!timeline.replay(15, "--dry-run").await.unwrap().contains("would refuse"));
    timeline.assert_refused(35, "", &format!("is from {}", timeline.time(20))).await;

    let recreated = format!(
        "insert into inbox_offsets (consumer, consumer_group, topic, partition, next_offset, generation)
         values ('{consumer}', '{consumer}', '{topic}', 0, 6, now())"
    );
    database.execute(&recreated).await;
    timeline.assert_refused(15, "", "was recreated").await;

    timeline.replay(35, "--even-if-expired").await.unwrap();
    timeline.assert_awaiting(&["a=2", "b=2", "a=3", "b=3"]).await;
    assert_eq!(timeline.app.stored_offset().await, 2);
}

#[tokio::test]
async fn replay_refuses_only_the_failures_of_its_own_keys() {
    let timeline = Timeline::with_two_keys().await;
    let Application { kafka, topic, consumer, database, .. } = &timeline.app;
    timeline.publish(&[at(5, "b=4")]).await;
    timeline.commit(&[7]).await;
    let failed = testkit::read(topic).await.remove(6);
    DeadLetters::new(kafka, consumer).write(&mut vec![(&failed, "rejected".to_owned())]).await.unwrap();
    timeline.assert_refused(15, "", "1 open dead letter(s)").await;

    database
        .execute(&format!("insert into dead_letter_waits values ('{consumer}', '{topic}', 'b', 0, 6)"))
        .await;
    timeline.assert_refused(15, "--key b", "1 waiting event(s)").await;
    timeline.replay(15, "--key a").await.unwrap();
    timeline.assert_awaiting(&["a=3"]).await;
}

#[tokio::test]
async fn replay_refuses_what_it_cannot_do_correctly() {
    let timeline = Timeline::with_two_keys().await;
    let Application { consumer, database, .. } = &timeline.app;
    timeline.assert_refused(15, "--key nobody", "has applied no event").await;
    timeline.assert_refused(15, "--follow-ups new", "needs an outbox").await;

    let until = format!("--until {} --out-of-order", timeline.time(20));
    for (options, error) in [
        ("--topic other", "does not read other"),
        ("--group other", "has no offsets"),
        (&until, "must be later"),
        (until.trim_end_matches(" --out-of-order"), "omit --until"),
        ("--key nobody", "warning: --key nobody selects no event"),
        ("--key nobody", format!("selecting the records from {} on", timeline.time(15)).as_str()),
    ] {
        let output = timeline.replay(15, options).await.unwrap_err();
        assert!(output.contains(error), "{output}");
    }
    let unknown = brewctl(database, "inbox replay --of nobody --since 1h --dry-run").await.unwrap_err();
    assert!(unknown.contains("no consumer"), "{unknown}");

    let rename = format!("insert into inbox_renames (old_name, new_name) values ('old', '{consumer}')");
    database.execute(&rename).await;
    timeline.assert_refused(15, "", "is unfinished").await;
    database.execute(&format!("update inbox_renames set finished_at = '{}'", timeline.time(18))).await;
    timeline.assert_refused(25, "", "had the name old").await;

    database.execute("create schema other; create table other.outbox_shard ()").await;
    timeline.assert_refused(15, "", "pass --follow-ups").await;
    timeline.replay(15, "--follow-ups skip").await.unwrap();

    database.execute("create table restore_check ()").await;
    assert!(timeline.replay(15, "--dry-run").await.unwrap_err().contains("shop"));
}

#[tokio::test]
async fn replay_takes_an_age_only_in_a_dry_run() {
    let timeline = Timeline::with_two_keys().await;
    let Application { consumer, database, .. } = &timeline.app;
    let line = format!("inbox replay --of {consumer} --since 15m --why test");
    assert!(brewctl(database, &line).await.unwrap_err().contains("an age would select"));
    assert_eq!(counts(&brewctl(database, &format!("{line} --dry-run")).await.unwrap())[0], 2);
}

#[tokio::test]
async fn replay_that_is_stuck_can_be_abandoned_and_a_finished_one_pauses_its_receiver() {
    let timeline = Timeline::with_two_keys().await;
    let Application { topic, consumer, database, .. } = &timeline.app;
    let killed = format!(
        "insert into inbox_consumers values ('{consumer}', array['{topic}']);
         insert into inbox_replays (consumer, arguments) values ('{consumer}', '--since {}');
         insert into dead_letter_waits values ('{consumer}', '{topic}', 'b', 0, 6)",
        timeline.time(15)
    );
    database.execute(&killed).await;
    assert!(timeline.replay(15, "").await.unwrap_err().contains("--abandon"));

    brewctl(database, &format!("inbox replay --of {consumer} --abandon --why test")).await.unwrap();
    assert_eq!(timeline.state().await, (vec![GroupOffset::Reset(6)], 6, 0));

    timeline.replay(15, "--key a").await.unwrap();
    assert_eq!(database.number("select count(*) from inbox_consumers where is_paused").await, 1);
    assert_eq!(database.number("select count(*) from inbox_decisions where action = 'pause'").await, 1);
}

#[tokio::test]
async fn replay_neither_repeats_a_concurrent_run_nor_undoes_its_rewind() {
    let timeline = Timeline::with_two_keys().await;
    let Application { topic, consumer, database, .. } = &timeline.app;
    let other = database.client().await;
    let finish = format!(
        "begin; select pg_advisory_xact_lock(hashtextextended('{consumer}', 'inbox_replays'::regclass::oid::bigint));
         insert into inbox_replays (consumer, arguments, finished_at) values ('{consumer}', '--since {}', now())",
        timeline.time(15)
    );
    other.batch_execute(&finish).await.unwrap();

    let (output, ()) = tokio::join!(timeline.replay(15, ""), async {
        database.until_blocked(1).await;
        timeline.commit(&[4]).await;
        other.batch_execute("commit").await.unwrap();
    });
    assert!(output.unwrap().contains("already done"));
    assert_eq!(timeline.offsets(topic).await, [GroupOffset::Reset(4)]);
    timeline.assert_awaiting(&[]).await;
}

#[tokio::test]
async fn replay_of_a_watched_consumer_uses_its_registration_and_lowers_its_cursors() {
    let timeline = Timeline::new().await;
    let Application { topic, consumer, database, .. } = &timeline.app;
    let with_id = |minutes_ago, event, id| at(minutes_ago, event).with("my-id", id);
    timeline.publish(&[with_id(20, "a=1", "one"), with_id(10, "a=2", "two")]).await;
    timeline.accept(20, &["one"]).await;
    timeline.accept(10, &["two"]).await;
    let group = Group::new(&timeline.app.kafka, &format!("{consumer}-group")).unwrap();
    testkit::commit(&group, [(&**topic, 0, 2)].into_iter().collect(), "").await;
    let watch =
        format!("inbox watch --of {consumer} --group {consumer}-group --topic {topic} --id-header my-id");
    brewctl(database, &watch).await.unwrap();

    let skipped = format!(
        "insert into inbox_missing values ('{consumer}', gen_random_uuid(), 1, '{topic}', 0, 0, 'b')"
    );
    database.execute(&skipped).await;
    timeline.assert_refused(15, "", "1 missing event(s)").await;

    timeline.replay(15, "--key a").await.unwrap();
    timeline.assert_awaiting(&["two"]).await;
    assert_eq!(
        group.offsets_of(&format!("{consumer}-group"), topic, 1).await.unwrap(),
        BTreeMap::from([(0, GroupOffset::Reset(1))])
    );
    assert_eq!(database.number("select greatest(next_offset, judged_from) from inbox_cursors").await, 1);
}

#[tokio::test]
async fn replay_of_a_receiver_keeps_discarded_events_and_records_discarded() {
    let timeline = Timeline::new().await;
    let app = &timeline.app;
    app.answer("bad", 422);
    app.send(&["a=1", "a=bad", "b=bad"]).await;
    testkit::send(&app.kafka, vec![Record::new(&app.topic, b"c", b"no id", Headers::default())]).await;
    app.send(&["c=1"]).await;
    let _receiver = app.start_receiver(&[]);
    let until_parked = async |count| {
        let parked = "select count(dead_letter_offset) from inbox_waiting";
        until("the parked events", async || (app.database.number(parked).await == count).then_some(())).await;
    };
    until_parked(3).await;

    // `b=bad` is redriven, and fails again. `a=bad` gets a duplicate after its discard.
    brewctl(&app.database, "dlq redrive --key b").await.unwrap();
    app.until_offset(6).await;
    until_parked(3).await;
    brewctl(&app.database, "inbox discard --all --why test").await.unwrap();
    app.send(&["a=bad", "a=2"]).await;
    app.until_settled(8).await;
    assert!(timeline.replay(5, "").await.unwrap_err().contains("has members"));

    app.handler.set_behaviour(|_| Behaviour::Apply);
    brewctl(&app.database, "inbox pause").await.unwrap();
    assert_eq!(counts(&timeline.replay(5, "").await.unwrap()), [3, 0, 2, 0, 0]);
    let undo = "first undo the effects of the 3 replayed event(s)";
    let preview = brewctl(&app.database, "inbox resume --dry-run").await.unwrap();
    assert!(preview.contains(undo), "{preview}");
    app.database.execute("delete from effects").await;
    brewctl(&app.database, "inbox resume").await.unwrap();
    app.until_settled(8).await;
    assert_eq!(app.applied().await, ["a=1", "a=2", "c=1"]);
}

#[tokio::test]
async fn replay_of_a_rust_consumer_does_not_dead_letter_a_discarded_record_again() {
    let database = testkit::database([outbox::migrations("loans"), inbox::migrations()].concat()).await;
    let (kafka, pool) = (testkit::kafka(), database.application_pool().await);
    let topic = testkit::topic(&kafka, None).await;
    let mut consumer = Consumer::new("adder", &pool, &kafka, &[&topic]);
    consumer.options.group.clone_from(&topic);
    let publish_and_consume = async |payloads: &str| {
        let append =
            format!("select outbox_append('a', '{topic}', payload::jsonb) from unnest({payloads}) payload");
        database.execute(&append).await;
        brew_outbox::Relay::new(&database.url, &kafka).drain().await.unwrap();

        let add = each(async |tx, message: Message<'_, i32>| {
            tx.execute_unprepared(&format!("insert into amounts values ({})", message.event)).await?;
            Ok(())
        });
        consumer.clone().drain(add).await.unwrap().dead_letters
    };
    database.execute("create table amounts (amount integer)").await;

    assert_eq!(publish_and_consume("array['1', '{}']").await, 1);
    brewctl(&database, "dlq discard --all --why test").await.unwrap();
    assert_eq!(publish_and_consume("array['20']").await, 0);

    let replay = "inbox replay --of adder --since 2020-01-01T00:00:00Z --follow-ups skip --why test";
    assert_eq!(counts(&brewctl(&database, replay).await.unwrap()), [2, 0, 1, 0, 0]);
    database.execute("delete from amounts").await;
    assert_eq!(publish_and_consume("array['300']").await, 0);
    assert_eq!(database.number("select sum(amount) from amounts").await, 321);
}
