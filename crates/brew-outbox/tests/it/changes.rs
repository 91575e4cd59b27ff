//! A consumer stops for a replay or a rename. `dev/system-tests/operations/rust_replay.rs` runs the real commands.

use brew_outbox::{
    CancellationToken, Error,
    consumer::{ConsumeMode, StopReason, each},
};
use messaging::group::Group;
use testkit::until;

use crate::restore::{Fixture, record};

const UNFINISHED_REPLAY: &str =
    "insert into inbox_replays (consumer, arguments) values ('restored', '--since 1h')";

impl Fixture {
    async fn until_seen(&self, count: i64) {
        let seen = async || self.database.number("select count(*) from seen").await;
        until("the events", async || (seen().await >= count).then_some(())).await;
    }

    async fn until_group_is_empty(&self) {
        let group = Group::new(&testkit::kafka(), &self.topic).unwrap();
        until("an empty group", async || (!group.has_members(&self.topic).await.unwrap()).then_some(()))
            .await;
    }
}

#[tokio::test]
async fn draining_consumer_fails_with_its_stop_reason() {
    let fixture = Fixture::new().await;
    fixture.publish(&fixture.append_sql(1, 10)).await;
    fixture.database.execute(UNFINISHED_REPLAY).await;

    let handler = each(record);
    let consumed = fixture.consumer.consume(&handler, ConsumeMode::UntilIdle, CancellationToken::new()).await;
    for result in [consumed, fixture.consumer.clone().drain(handler).await] {
        assert!(matches!(result, Err(Error::Stopped(StopReason::Replaying { .. }))), "{result:?}");
    }
    assert_eq!(fixture.database.number("select count(*) from seen").await, 0);
}

/// A process that was cut off from its group finds the same state when it returns.
#[tokio::test]
async fn running_consumer_leaves_its_group_until_its_stop_reason_ends() {
    let (fixture, shutdown) = (Fixture::new().await, CancellationToken::new());
    let consumer = tokio::spawn(fixture.consumer.clone().run(each(record), shutdown.clone()));
    fixture.publish(&fixture.append_sql(1, 10)).await;
    fixture.until_seen(10).await;

    fixture.database.execute(UNFINISHED_REPLAY).await;
    fixture.publish(&fixture.append_sql(11, 20)).await;
    fixture.until_group_is_empty().await;
    fixture.assert_applied_once_in_order(10).await;

    fixture.database.execute("update inbox_replays set finished_at = now()").await;
    fixture.until_seen(20).await;

    // Without its offsets and ids, the old name would apply every event again.
    let rename = "insert into inbox_renames (old_name, new_name, finished_at) values ('restored', 'new', now());
                  update inbox_offsets set consumer = 'new'; update processed_outbox_ids set consumer = 'new'";
    fixture.database.execute(rename).await;
    fixture.publish(&fixture.append_sql(21, 30)).await;
    fixture.until_group_is_empty().await;

    shutdown.cancel();
    consumer.await.unwrap().unwrap();
    fixture.assert_applied_once_in_order(20).await;
    assert_eq!(
        fixture.database.number("select count(*) from inbox_offsets where consumer <> 'new'").await,
        0
    );
}
