//! After a database restore, a consumer reapplies the events that the database has lost.

mod recreated_topics;

use std::{num::NonZeroUsize, time::Duration};

use brew_outbox::{
    CancellationToken, Consumer, Failure, KafkaOptions, Message, Relay,
    consumer::{Batch, BatchHandler, Envelope, Outcome, Received, each},
};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use testkit::{TestDatabase, until};

/// The consumer's whole state is in these tables.
const TABLES: [&str; 3] = ["seen", "processed_outbox_ids", "inbox_offsets"];

pub(crate) async fn record(tx: &DatabaseTransaction, message: Message<'_, i32>) -> Result<(), Failure> {
    tx.execute_unprepared(&format!("insert into seen (number) values ({})", message.event)).await?;
    Ok(())
}

/// A producer's database and a consumer's database, with a topic between them.
pub(crate) struct Fixture {
    pub(crate) producer: TestDatabase,
    pub(crate) database: TestDatabase,
    pub(crate) topic: String,
    pub(crate) consumer: Consumer,
}

impl Fixture {
    pub(crate) async fn new() -> Self {
        Self::with_partitions(testkit::kafka().partitions).await
    }

    pub(crate) async fn with_partitions(partitions: usize) -> Self {
        let producer = testkit::database(outbox::migrations("source")).await;
        let database = testkit::database(inbox::migrations()).await;
        let kafka = KafkaOptions { partitions, ..testkit::kafka() };
        let topic = testkit::topic(&kafka, None).await;

        database.execute("create table seen (number integer, position bigserial)").await;
        let mut consumer = Consumer::new("restored", &database.application_pool().await, &kafka, &[&topic]);
        consumer.options.group.clone_from(&topic);
        Self { producer, database, topic, consumer }
    }

    /// Returns the statement that appends the numbers from `first` to `last`, spread over ten aggregates. Each
    /// aggregate has its own event type.
    pub(crate) fn append_sql(&self, first: i64, last: i64) -> String {
        let topic = &self.topic;
        format!(
            "select outbox_append((n % 10)::text, '{topic}', to_jsonb(n), 'type-' || n % 10)
               from generate_series({first}, {last}) n"
        )
    }

    pub(crate) async fn publish(&self, sql: &str) {
        self.producer.execute(sql).await;
        Relay::new(&self.producer.url, &testkit::kafka()).drain().await.unwrap();
    }

    /// Appends 125 events a second, and returns their number.
    pub(crate) async fn write_until(&self, stop: &CancellationToken) -> i64 {
        let writer = self.producer.client().await;
        let mut pace = tokio::time::interval(Duration::from_millis(40));

        let mut written = 0;
        while stop.run_until_cancelled(pace.tick()).await.is_some() {
            writer.batch_execute(&self.append_sql(written + 1, written + 5)).await.unwrap();
            written += 5;
        }
        written
    }

    /// Copies all of the consumer's tables to backup tables, using a single snapshot.
    pub(crate) async fn back_up(&self) {
        let copies = TABLES.map(|table| {
            format!("drop table if exists {table}_backup; select * into {table}_backup from {table};")
        });
        self.database
            .execute(&format!("begin isolation level repeatable read; {} commit", copies.concat()))
            .await;
    }

    /// Replaces the tables' content in one transaction, as `pg_restore --single-transaction` does.
    pub(crate) async fn restore(&self) {
        let copies = TABLES.map(|table| format!("insert into {table} table {table}_backup;")).concat();
        let restore = format!("truncate inbox_offsets, processed_outbox_ids, seen; {copies}");
        self.database.execute(&restore).await;
    }

    /// Commits the topic's end offsets without metadata, as an operator or an older version does.
    pub(crate) async fn reset_group_to_end(&self) {
        let group = messaging::group::Group::new(&testkit::kafka(), &self.topic).unwrap();
        let ends = group.ends(std::slice::from_ref(&self.topic)).await.unwrap();
        testkit::commit(&group, ends, "").await;
    }

    pub(crate) async fn assert_applied_once_in_order(&self, count: i64) {
        let number = async |sql| self.database.number(sql).await;
        assert_eq!(number("select count(*) from seen").await, count);
        assert_eq!(number("select count(distinct number) from seen").await, count);
        let overtaken = "
            select count(*) filter (where number < previous)
              from (select number, lag(number) over (partition by number % 10 order by position) as previous
                      from seen) events";
        assert_eq!(number(overtaken).await, 0);
    }
}

/// The database is restored while the consumers run. In the end, it must contain each event once and in order.
#[tokio::test]
async fn running_consumers_reapply_the_events_that_a_database_restore_lost() {
    let (mut fixture, shutdown) = (Fixture::new().await, CancellationToken::new());
    fixture.consumer.options.members = NonZeroUsize::new(2).unwrap();
    let relay = tokio::spawn(Relay::new(&fixture.producer.url, &testkit::kafka()).run(shutdown.clone()));
    let consumer = tokio::spawn(fixture.consumer.clone().run(each(record), shutdown.clone()));
    let (client, stop_writing) = (fixture.database.client().await, CancellationToken::new());
    let number = async |sql| client.query_one(sql, &[]).await.unwrap().get::<_, i64>(0);
    let applied = async || number("select count(*) from seen").await;
    let until_applied =
        async |count| until("more events", async || (applied().await >= count).then_some(())).await;

    let restore_twice = async {
        for _ in 0..2 {
            until_applied(applied().await + 100).await;
            fixture.back_up().await;
            until_applied(applied().await + 200).await;
            fixture.restore().await;
        }
        stop_writing.cancel();
    };
    let (written, ()) = tokio::join!(fixture.write_until(&stop_writing), restore_twice);
    until_applied(written).await;
    // An idle consumer notices a restore too.
    fixture.restore().await;
    until_applied(written).await;
    shutdown.cancel();
    relay.await.unwrap().unwrap();
    consumer.await.unwrap().unwrap();
    fixture.assert_applied_once_in_order(written).await;
}

#[tokio::test]
async fn consumer_rereads_only_the_lost_events_when_it_starts_on_a_restored_database() {
    let fixture = Fixture::new().await;
    let drain = async || fixture.consumer.clone().drain(each(record)).await.unwrap();
    let unreadable = format!("select outbox_append('unreadable', '{}', '\"text\"')", fixture.topic);
    fixture.publish(&format!("{}; {unreadable}", fixture.append_sql(1, 30))).await;
    assert_eq!(drain().await.dead_letters, 1);
    // The dead-lettered record is the last one in its partition, and was never applied. The next run must not mistake
    // it for an event that the database has lost.
    assert_eq!(drain().await.records, 0);

    fixture.back_up().await;
    fixture.publish(&fixture.append_sql(31, 50)).await;
    assert_eq!(drain().await.records, 20);
    fixture.restore().await;
    assert_eq!(drain().await.records, 20);
    fixture.assert_applied_once_in_order(50).await;

    // If an operator moves the group's offsets past some records, the consumer skips those records.
    fixture.publish(&fixture.append_sql(51, 60)).await;
    fixture.reset_group_to_end().await;
    fixture.publish(&fixture.append_sql(61, 70)).await;
    assert_eq!(drain().await.records, 10);
}

#[tokio::test]
async fn restore_is_noticed_on_a_partition_that_was_idle_since_an_upgrade() {
    let fixture = Fixture::new().await;
    let drain = async || fixture.consumer.clone().drain(each(record)).await.unwrap();
    fixture.back_up().await;
    fixture.publish(&fixture.append_sql(1, 10)).await;
    drain().await;
    fixture.reset_group_to_end().await;
    assert_eq!(drain().await.records, 0);

    fixture.restore().await;
    drain().await;
    fixture.assert_applied_once_in_order(10).await;
}

/// Panics after a transaction has committed, before the consumer writes that transaction's dead letters.
struct CrashAfterCommit;

impl BatchHandler for CrashAfterCommit {
    type Event = ();
    type Output = ();

    fn decode(&self, _: &Envelope, _: &Received) -> Result<Option<()>, String> {
        Ok(Some(()))
    }

    async fn apply(&self, _: &DatabaseTransaction, _: Batch<'_, ()>) -> Result<(), Failure> {
        Ok(())
    }

    fn committed(&self, _: Option<()>, _: &[Outcome<'_>]) {
        panic!("simulated crash");
    }
}

#[tokio::test]
async fn blocked_record_gets_its_dead_letter_after_a_crash_during_a_replay() {
    let fixture = Fixture::new().await;
    let drain = async || fixture.consumer.clone().drain(each(record)).await.unwrap();
    fixture.publish(&format!("select outbox_append('0', '{}', '\"text\"')", fixture.topic)).await;
    drain().await;
    fixture.back_up().await;
    fixture.publish(&fixture.append_sql(10, 10)).await;
    assert_eq!(drain().await.dead_letters, 1);

    fixture.restore().await;
    let crashed = tokio::spawn(fixture.consumer.clone().drain(CrashAfterCommit)).await;
    assert!(crashed.unwrap_err().is_panic());
    assert_eq!(drain().await.dead_letters, 1);
    assert_eq!(drain().await.records, 0);
}

#[tokio::test]
async fn running_consumer_waits_until_an_old_inbox_is_migrated() {
    let fixture = Fixture::new().await;
    let downgrade = "drop table inbox_offsets; delete from seaql_migrations where version >= 'inbox_0006'";
    fixture.database.execute(downgrade).await;
    let shutdown = CancellationToken::new();
    let mut consumer = tokio::spawn(fixture.consumer.clone().run(each(record), shutdown.clone()));
    fixture.publish(&fixture.append_sql(1, 10)).await;

    let applied = async || fixture.database.number("select count(*) from seen").await;
    let ended = tokio::time::timeout(Duration::from_secs(2), &mut consumer).await;
    assert!(ended.is_err(), "the consumer ended instead of waiting: {ended:?}");
    assert_eq!(applied().await, 0);

    outbox::install::install(&fixture.database.client().await, &inbox::migrations(), None).await.unwrap();
    until("the events", async || (applied().await == 10).then_some(())).await;
    shutdown.cancel();
    consumer.await.unwrap().unwrap();
    fixture.assert_applied_once_in_order(10).await;
}

#[tokio::test]
async fn consumer_fails_and_suggests_migrating_if_a_restored_backup_lacks_the_inbox_offsets_table() {
    let fixture = Fixture::new().await;
    fixture.publish(&fixture.append_sql(1, 10)).await;
    fixture.consumer.clone().drain(each(record)).await.unwrap();
    let old_backup = "truncate seen, processed_outbox_ids; drop table inbox_offsets;
                      delete from seaql_migrations where version >= 'inbox_0006'";
    fixture.database.execute(old_backup).await;
    let error = fixture.consumer.clone().drain(each(record)).await.unwrap_err();
    assert!(error.to_string().contains("migrate --inbox"), "{error}");

    outbox::install::install(&fixture.database.client().await, &inbox::migrations(), None).await.unwrap();
    fixture.consumer.clone().drain(each(record)).await.unwrap();
    fixture.assert_applied_once_in_order(10).await;
}

impl Fixture {
    /// Publishes three events of one aggregate, deletes the offsets before `log_start`, and consumes the rest.
    async fn drain_after_retention(&self, log_start: i64) {
        let topic = &self.topic;
        self.publish(&format!("select outbox_append('0', '{topic}', '0') from generate_series(1, 3)")).await;
        let partition = testkit::read(topic).await[0].partition;
        messaging::admin::delete_records(&testkit::kafka(), topic, partition, log_start).await.unwrap();
        self.consumer.clone().drain(each(record)).await.unwrap();
    }
}

#[tokio::test]
async fn records_that_expire_unread_are_recorded_as_a_gap() {
    let fixture = Fixture::new().await;
    fixture.drain_after_retention(1).await;
    assert_eq!(fixture.database.number("select count(gap) from inbox_offsets").await, 0);

    fixture.drain_after_retention(5).await;
    let gap_end = "select gap_end from inbox_offsets
                    where gap = 'Kafka deleted the offsets 3 to 4 before they were read'";
    assert_eq!(fixture.database.number(gap_end).await, 5);
}
