//! Tests clients whose connections a proxy loses without closing them.

use std::time::Duration;

use messaging::{
    Headers, Received, Record,
    consumer::{ConsumeMode, Consumer, ManualMember},
    group::Group,
};
use testkit::{Broker, Proxy, until};
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::consumer::{ignore_dead_letter, options, records_only};

/// With librdkafka's default, the first request would time out only after this.
const LIMIT: Duration = Duration::from_secs(55);

#[tokio::test]
async fn consumer_and_group_replace_silent_connections() {
    let proxy = Proxy::start().await;
    let broker = Broker::behind(&proxy).await;
    let kafka = broker.options();
    let topics = [testkit::topic(&kafka, Some("tester")).await];
    let group = Group::new(&kafka, "tester").unwrap();
    let consumer = Consumer::new(&kafka, &options(&topics[0]), "tester", ConsumeMode::Forever).unwrap();

    let last_offset = watch::Sender::new(-1);
    let send_and_read = async |offset: i64| {
        let record = Record::new(&topics[0], b"k", b"a", Headers::default());
        testkit::send(&kafka, vec![record]).await;
        until("the group's offsets", async || group.committed(&topics).await.ok()).await;
        last_offset.subscribe().wait_for(|last| *last == offset).await.unwrap();
    };
    let stop = CancellationToken::new();
    let test = async {
        timeout(LIMIT, send_and_read(0)).await.expect("the first record to be read");
        proxy.lose_connections();
        timeout(LIMIT, send_and_read(1)).await.expect("the clients to reconnect");
        stop.cancel();
    };

    let decode = |record: &Received| Ok::<_, String>(last_offset.send_replace(record.offset));
    let apply = |_: Vec<_>| std::future::ready(Ok(Vec::new()));
    let (consumed, ()) =
        tokio::join!(consumer.run(decode, records_only(apply), ignore_dead_letter, stop.clone()), test);
    consumed.unwrap();
}

pub(crate) async fn await_partitions(member: &ManualMember) {
    while member.rebalances() == 0 {
        let _idle = timeout(Duration::from_millis(100), member.receive()).await;
    }
}

#[tokio::test]
async fn consumer_replaces_a_connection_that_goes_silent_during_its_join() {
    let proxy = Proxy::start().await;
    let broker = Broker::behind(&proxy).await;
    let kafka = broker.options();
    let options = options(&testkit::topic(&kafka, Some("tester")).await);
    let old = ManualMember::new(&kafka, &options).unwrap();
    timeout(LIMIT, await_partitions(&old)).await.expect("the first member to join");

    // The coordinator delays its answer to the new member until the old member's session has expired.
    proxy.lose_connections();
    let new = ManualMember::new(&kafka, &options).unwrap();
    let group = Group::new(&kafka, &options.group).unwrap();
    until("the rebalance", async || group.is_stable(&options.group).await.ok().filter(|stable| !stable))
        .await;
    proxy.lose_connections();
    let closing = tokio::task::spawn_blocking(move || drop(old));

    timeout(LIMIT, await_partitions(&new)).await.expect("the new member to join again");
    closing.await.unwrap();
}
