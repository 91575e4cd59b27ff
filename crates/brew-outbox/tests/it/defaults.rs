//! `Consumer::new` keeps the order behind a dead letter and skips a repeated event id, without any further call.

use brew_outbox::{CancellationToken, Consumer, consumer::each};
use events::header;
use messaging::{Headers, Record};
use testkit::until;

use crate::restore::{Fixture, record};

impl Fixture {
    async fn drain(&self, consumer: Consumer) -> String {
        consumer.drain(each(record)).await.unwrap();
        let applied = "select coalesce(string_agg(number::text, ' ' order by position), '') from seen";
        self.database.client().await.query_one(applied, &[]).await.unwrap().get(0)
    }

    /// Fires a timer. The producer's table `backup` then has the timer as it was before.
    async fn fire_timer(&self) {
        let topic = &self.topic;
        let schedule = format!(
            "select outbox_schedule('k', now(), 'a', '{topic}', '7'); create table backup as table outbox_timers"
        );
        self.publish(&schedule).await;
    }

    /// The timer fires again, with its event id and a new outbox id.
    async fn restore_timer(&self) {
        self.publish("insert into outbox_timers overriding system value table backup").await;
    }

    /// Stores the first record's id in one form, as version 1.6.0 did. Returns whether it was new.
    async fn store_one_form(&self, with_outbox_id: bool) -> bool {
        let first = testkit::read(&self.topic).await.remove(0);
        let event_id = first.header(header::EVENT_ID).unwrap();
        let (outbox_id, source) =
            if with_outbox_id { (first.outbox_id().unwrap(), "source") } else { (0, "") };
        let insert = format!(
            "insert into processed_outbox_ids values ({outbox_id}, '{source}', '{event_id}', 'restored')
                 on conflict do nothing"
        );
        self.database.client().await.execute(&insert, &[]).await.unwrap() == 1
    }
}

#[tokio::test]
async fn default_consumer_keeps_the_order_behind_a_dead_letter() {
    let fixture = Fixture::new().await;
    let topic = &fixture.topic;
    fixture.database.execute("alter table seen add constraint refuse check (number <> 2)").await;
    let append = format!("select outbox_append('a', '{topic}', to_jsonb(n)) from generate_series(1, 3) n");
    fixture.publish(&append).await;
    assert_eq!(fixture.drain(fixture.consumer.clone()).await, "1");

    fixture.database.execute("alter table seen drop constraint refuse").await;
    let refused = testkit::read(topic).await.remove(1);
    let texts = refused.header_pairs().map(|(name, value)| (name, str::from_utf8(value).unwrap()));
    let headers = Headers::from_iter(texts).with(header::REDRIVEN_FROM, refused.place().to_string());
    testkit::send(&testkit::kafka(), vec![Record::new(topic, b"a", &refused.payload, headers)]).await;
    assert_eq!(fixture.drain(fixture.consumer.clone()).await, "1 2 3");
}

#[tokio::test]
async fn default_consumer_skips_a_timer_that_a_restore_fires_again() {
    for is_in_one_batch in [false, true] {
        let fixture = Fixture::new().await;
        fixture.fire_timer().await;
        if !is_in_one_batch {
            assert_eq!(fixture.drain(fixture.consumer.clone()).await, "7");
        }

        fixture.restore_timer().await;
        assert_eq!(testkit::read(&fixture.topic).await.len(), 2);
        assert_eq!(fixture.drain(fixture.consumer.clone()).await, "7");
    }
}

#[tokio::test]
async fn either_form_of_id_recognises_the_other() {
    for with_outbox_id in [true, false] {
        for has_header in [true, false] {
            let consumer = |fixture: &Fixture| match has_header {
                true => fixture.consumer.clone().event_id_header(header::EVENT_ID),
                false => fixture.consumer.clone(),
            };

            let upgraded = Fixture::new().await;
            upgraded.fire_timer().await;
            assert!(upgraded.store_one_form(with_outbox_id).await);
            assert_eq!(upgraded.drain(consumer(&upgraded)).await, "", "{with_outbox_id} {has_header}");

            let rolled_back = Fixture::new().await;
            rolled_back.fire_timer().await;
            assert_eq!(rolled_back.drain(consumer(&rolled_back)).await, "7");
            assert!(!rolled_back.store_one_form(with_outbox_id).await, "{with_outbox_id} {has_header}");
        }
    }
}

#[tokio::test]
async fn timer_that_an_older_release_applied_is_skipped_when_it_fires_again() {
    let fixture = Fixture::new().await;
    fixture.fire_timer().await;
    fixture.store_one_form(true).await;
    fixture.reset_group_to_end().await;

    fixture.restore_timer().await;
    assert_eq!(fixture.drain(fixture.consumer.clone()).await, "");
}

#[tokio::test]
async fn running_consumer_completes_the_ids_of_an_older_release_after_an_interruption() {
    let fixture = Fixture::new().await;
    let fill = "
        insert into processed_outbox_ids
        select n, 'source', gen_random_uuid(), consumer, now() - n * interval '1 second'
          from generate_series(1, 12000) n, unnest('{restored, other}'::text[]) consumer;
        insert into processed_outbox_ids
        select 0, '', event_id, consumer, processed_at from processed_outbox_ids
         where consumer = 'restored' and outbox_id <= 6000";
    fixture.database.execute(fill).await;

    let shutdown = CancellationToken::new();
    let running = tokio::spawn(fixture.consumer.clone().run(each(record), shutdown.clone()));
    let alone = "select count(*) from processed_outbox_ids where outbox_id = 0";
    until("all ids", async || (fixture.database.number(alone).await == 12_000).then_some(())).await;
    shutdown.cancel();
    running.await.unwrap().unwrap();

    // Both forms of an id must expire together.
    let distinct = "select count(distinct (event_id, processed_at)) from processed_outbox_ids";
    assert_eq!(fixture.database.number(distinct).await, 24_000);
}
