//! Wake-ups: a relay with a ten-minute poll interval publishes at once when it is woken.

use relay::{Mode, Options, Setup};
use testkit::{TestDatabase, relay_options, relay_setup, until};
use tokio_util::sync::CancellationToken;

/// Returns options whose poll interval exceeds every timeout in these tests. A test can therefore pass only if the
/// relay is woken.
fn slow_polling() -> Options {
    Options { poll_min_ms: 600_000, poll_max_ms: 600_000, ..relay_options() }
}

async fn insert(database: &TestDatabase, topic: &str) {
    let insert = format!("insert into outbox (aggregate_id, topic, payload) values ('a', '{topic}', '{{}}')");
    database.client().await.batch_execute(&insert).await.unwrap();
}

async fn published(database: &TestDatabase, count: i64) {
    let sql = "select count(published_at) from outbox";
    until("the rows to be published", async || (database.number(sql).await == count).then_some(())).await;
}

/// Starts a relay and waits until its first poll has published one row. The relay then sleeps until it is woken.
async fn start_idle_relay(change: impl FnOnce(Setup) -> Setup) -> (TestDatabase, String, CancellationToken) {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    insert(&database, &topic).await;
    let shutdown = CancellationToken::new();
    let setup = change(relay_setup(&database.url, &kafka, slow_polling(), Mode::Forever));
    tokio::spawn(relay::run(vec![setup], shutdown.clone()));
    published(&database, 1).await;
    (database, topic, shutdown)
}

#[tokio::test]
async fn idle_relay_publishes_at_once_after_an_in_process_wake_up() {
    let mut wake = None;
    let (database, topic, shutdown) = start_idle_relay(|setup| {
        wake = Some(setup.wake.clone());
        setup
    })
    .await;
    insert(&database, &topic).await;
    wake.unwrap().wake();
    published(&database, 2).await;
    shutdown.cancel();
}

/// The writer's wake-up reaches the publisher through `NOTIFY` and `LISTEN`. The test terminates the listening
/// connection, and the relay must reconnect.
#[tokio::test]
async fn postgres_notify_wakes_the_relay_even_after_its_listen_connection_was_terminated() {
    let (database, topic, shutdown) = start_idle_relay(|mut setup| {
        setup.source.listen = true;
        setup
    })
    .await;
    let writer = outbox::Wake::default();
    tokio::spawn(outbox::wake::notify(database.pool().await, writer.clone(), shutdown.clone()));
    let listening = "select count(*) from pg_stat_activity
                      where datname = current_database() and query = 'listen brew_outbox'";
    let cut = "select count(pg_terminate_backend(pid)) from pg_stat_activity
                where datname = current_database() and query = 'listen brew_outbox'";
    for count in 2..4 {
        until("the relay to listen", async || (database.number(listening).await == 1).then_some(())).await;
        insert(&database, &topic).await;
        // Wake repeatedly, because the notifier task may not have started before the first wake-up.
        until("the row to be published", async || {
            writer.wake();
            let published = database.number("select count(published_at) from outbox").await;
            (published == count).then_some(())
        })
        .await;
        assert_eq!(database.number(cut).await, 1);
    }
    shutdown.cancel();
}

/// If a database has several outboxes, a notification wakes only the watcher task. The watcher must then wake the
/// outbox whose id sequence has advanced.
#[tokio::test]
async fn postgres_notify_wakes_an_outbox_that_shares_its_database_with_another_outbox() {
    let (kafka, database) = (testkit::kafka(), testkit::database(outbox::migrations("shop")).await);
    let topic = testkit::topic(&kafka, None).await;
    outbox::install::install(&database.client().await, &outbox::migrations("other"), Some("other"))
        .await
        .unwrap();
    let setups = ["", "?schema=other"].map(|schema| {
        let options = Options { poll_min_ms: 2, ..slow_polling() };
        let mut setup = relay_setup(&format!("{}{schema}", database.url), &kafka, options, Mode::Forever);
        setup.source.listen = true;
        setup
    });
    let shutdown = CancellationToken::new();
    tokio::spawn(relay::run(setups.into(), shutdown.clone()));
    let asleep = "select count(*) from outbox_replicas
                   where not exists (select from pg_stat_activity
                                      where datname = current_database() and query = 'commit'
                                        and state_change > now() - interval '1 second')
                     and seen_at < now() - interval '1 second'";
    until("the polls to stop", async || (database.number(asleep).await == 1).then_some(())).await;
    insert(&database, &topic).await;
    until("the row to be published", async || {
        database.execute("notify brew_outbox").await;
        (database.number("select count(published_at) from outbox").await == 1).then_some(())
    })
    .await;
    shutdown.cancel();
}
