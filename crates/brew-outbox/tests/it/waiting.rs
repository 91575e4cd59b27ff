//! While failing events wait in memory, nothing loses, repeats or reorders an event.

use brew_outbox::{CancellationToken, Error, Relay, consumer::each};
use testkit::until;
use tokio::task::JoinHandle;

use crate::restore::{Fixture, record};

/// Each key has its own event type, so the keys 1 and 2 make no dead letter for five minutes.
const REFUSE_TWO_KEYS: &str = "
    create function refuse() returns trigger language plpgsql as $$ begin raise 'no milk'; end $$;
    create trigger refuse before insert on seen
       for each row when (new.number % 10 in (1, 2)) execute function refuse()";
const FIX: &str = "drop function refuse cascade";

struct Running {
    task: JoinHandle<Result<(), Error>>,
    shutdown: CancellationToken,
}

impl Running {
    fn start(fixture: &Fixture) -> Self {
        let shutdown = CancellationToken::new();
        let consumer = fixture.consumer.clone();
        Self { task: tokio::spawn(consumer.run(each(record), shutdown.clone())), shutdown }
    }

    async fn stop(self) {
        self.shutdown.cancel();
        self.task.await.unwrap().unwrap();
    }
}

async fn await_applied(fixture: &Fixture, count: i64) {
    let applied = async || fixture.database.number("select count(*) from seen").await;
    until(&format!("{count} events"), async || (applied().await >= count).then_some(())).await;
}

/// With one partition, the stored offset is the same before and after each restore.
#[tokio::test]
async fn restore_is_noticed_while_the_offset_is_held() {
    let fixture = Fixture::with_partitions(1).await;
    fixture.database.execute(REFUSE_TWO_KEYS).await;
    fixture.back_up().await;
    let running = Running::start(&fixture);

    // An idle check finds that the partition's row is gone.
    fixture.publish(&fixture.append_sql(1, 20)).await;
    await_applied(&fixture, 16).await;
    fixture.restore().await;
    await_applied(&fixture, 16).await;

    // A later batch must not overtake the lost events.
    fixture.back_up().await;
    fixture.publish(&fixture.append_sql(21, 40)).await;
    await_applied(&fixture, 32).await;
    fixture.restore().await;
    fixture.publish(&fixture.append_sql(41, 60)).await;
    await_applied(&fixture, 48).await;
    assert_eq!(fixture.database.number("select next_offset from inbox_offsets").await, 0);

    // The transaction that releases the offset must not pass the lost events.
    fixture.restore().await;
    fixture.database.execute(FIX).await;
    await_applied(&fixture, 60).await;

    running.stop().await;
    fixture.assert_applied_once_in_order(60).await;
    assert_eq!(fixture.database.number("select next_offset from inbox_offsets").await, 60);
}

#[tokio::test]
async fn successor_of_a_stopped_consumer_finds_its_waiting_events() {
    let fixture = Fixture::new().await;
    fixture.database.execute(REFUSE_TWO_KEYS).await;
    fixture.publish(&fixture.append_sql(1, 50)).await;

    let running = Running::start(&fixture);
    await_applied(&fixture, 40).await;
    running.stop().await;

    fixture.database.execute(FIX).await;
    fixture.consumer.clone().drain(each(record)).await.unwrap();
    fixture.assert_applied_once_in_order(50).await;
}

#[tokio::test]
async fn rebalances_among_three_replicas_keep_each_key_in_order() {
    let fixture = Fixture::new().await;
    fixture.database.execute(REFUSE_TWO_KEYS).await;
    let stop_writing = CancellationToken::new();
    let stop_relay = CancellationToken::new();
    let relay = tokio::spawn(Relay::new(&fixture.producer.url, &testkit::kafka()).run(stop_relay.clone()));

    let group = messaging::group::Group::new(&testkit::kafka(), &fixture.topic).unwrap();
    let await_members = async |count: usize| {
        let members = async || group.members(&fixture.topic).await.ok().filter(|found| found.len() == count);
        until("the rebalance", members).await;
        await_applied(&fixture, fixture.database.number("select count(*) from seen").await + 100).await;
    };
    let rebalance = async {
        let mut replicas = Vec::new();
        for count in 1..=3 {
            replicas.push(Running::start(&fixture));
            await_members(count).await;
        }
        replicas.remove(0).stop().await;
        await_members(2).await;

        // The events heal while their partitions move.
        replicas.push(Running::start(&fixture));
        fixture.database.execute(FIX).await;
        await_members(3).await;
        stop_writing.cancel();
        replicas
    };
    let (written, replicas) = tokio::join!(fixture.write_until(&stop_writing), rebalance);

    await_applied(&fixture, written).await;
    for replica in replicas {
        replica.stop().await;
    }
    stop_relay.cancel();
    relay.await.unwrap().unwrap();
    fixture.assert_applied_once_in_order(written).await;
}
