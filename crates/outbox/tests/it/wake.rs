//! Tests the overhead of wake-ups for writers. A wake-up is a NOTIFY that tells a publisher about new outbox rows.
//!
//! A NOTIFY holds a server-wide lock until its transaction has committed. A NOTIFY in each business transaction would
//! therefore serialize all writers, even if no session listens.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use futures::{TryStreamExt, future::join_all, stream};
use outbox::{NewEvent, Wake, append_already_locked, migrations, wake::notify};
use sea_orm::{DatabaseConnection, TransactionTrait};
use testkit::TestDatabase;
use tokio::task::JoinHandle;
use tokio_postgres::{AsyncMessage, NoTls};
use tokio_util::sync::CancellationToken;

const WRITERS: u32 = 64;
const COMMITS: u32 = 25;
/// The payload of the final notification, which the test sends to stop the count.
const END: &str = "end";

/// Starts a task that listens for wake-ups and counts the ones that arrive before [`END`].
async fn count_notifications(database: &TestDatabase) -> JoinHandle<u128> {
    let (client, mut connection) = tokio_postgres::connect(&database.url, NoTls).await.unwrap();
    let mut messages = stream::poll_fn(move |context| connection.poll_message(context));
    let (ready, is_ready) = tokio::sync::oneshot::channel();
    let counting = tokio::spawn(async move {
        let mut received = 0;
        let listen = async {
            client.batch_execute("listen brew_outbox").await.unwrap();
            ready.send(()).unwrap();
            std::future::pending::<()>().await;
        };
        let count = async {
            while let Some(message) = messages.try_next().await.unwrap() {
                match message {
                    AsyncMessage::Notification(notification) if notification.payload() == END => return,
                    AsyncMessage::Notification(_) => received += 1,
                    _ => {}
                }
            }
            panic!("the connection has ended");
        };
        tokio::select! { () = listen => {}, () = count => {} }
        received
    });
    is_ready.await.unwrap();
    counting
}

async fn write(pool: &DatabaseConnection, wake: &Wake) {
    let writer = async |number: u32| {
        for _ in 0..COMMITS {
            let tx = pool.begin().await.unwrap();
            let event = NewEvent {
                aggregate_id: format!("a-{number}"),
                topic: "t".to_owned(),
                event_type: "told".to_owned(),
                payload: serde_json::json!({}),
                headers: BTreeMap::new(),
            };
            append_already_locked(&tx, vec![event]).await.unwrap();
            tx.commit().await.unwrap();
            wake.wake();
        }
    };
    join_all((0..WRITERS).map(writer)).await;
}

/// Runs the writers. Returns the number of NOTIFYs that their commits caused, and the elapsed time.
async fn run(wake_ups: bool) -> (u128, Duration) {
    let database = testkit::database(migrations("shop")).await;
    let (pool, received) = (database.pool().await, count_notifications(&database).await);
    let (wake, shutdown) = (Wake::default(), CancellationToken::new());
    let started = Instant::now();
    let notifier = wake_ups.then(|| tokio::spawn(notify(pool.clone(), wake.clone(), shutdown.clone())));
    write(&pool, &wake).await;
    shutdown.cancel();
    if let Some(notifier) = notifier {
        notifier.await.unwrap().unwrap();
    }
    let elapsed = started.elapsed();
    let end = format!("notify brew_outbox, '{END}'");
    database.client().await.batch_execute(&end).await.unwrap();
    assert_eq!(database.number("select count(*) from outbox").await, i64::from(WRITERS * COMMITS));
    (received.await.unwrap(), elapsed)
}

/// The test also runs the writers with wake-ups turned off. Their commits must then cause no NOTIFY at all.
#[tokio::test]
async fn commits_cause_at_most_one_notify_per_10_ms() {
    let (received, elapsed) = run(true).await;
    let most = elapsed.as_millis() / 10 + 1;
    assert!((1..=most).contains(&received), "{received} NOTIFYs in {elapsed:?}");
    assert_eq!(run(false).await.0, 0, "a NOTIFY is in the writers' transactions");
}
