//! How replicas and workers share an outbox: standing by, taking over, and splitting a backlog.

use outbox::{SHARDS, Session};
use relay::{Mode, Options, Turn, Worker};
use testkit::{history, relay_options, relay_setup, session_options, settle_all, until};
use tokio_util::sync::CancellationToken;

/// Returns SQL that inserts one event for each of twenty aggregates.
fn append(topic: &str) -> String {
    format!(
        "insert into outbox (aggregate_id, topic, payload)
         select 'a-' || n, '{topic}', '{{}}' from generate_series(1, 20) n"
    )
}

#[tokio::test]
async fn standby_replica_takes_over_when_two_consecutive_polls_find_the_same_oldest_pending_row() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    let client = database.client().await;
    let append = append(&topic);
    let options = Options { max_shards: 64, ..relay_options() };
    let mut relay = Worker::new(relay_setup(&database.url, &kafka, options, Mode::Forever));
    let mut other = Session::connect(&session_options(&database.url)).await.unwrap();
    let all_shards: Vec<i16> = (0..SHARDS).collect();

    client.batch_execute(&append).await.unwrap();
    let claim = other.lock_and_fetch(&all_shards, 0, 64, 1000).await.unwrap();
    assert_eq!(relay.drain_once().await.unwrap(), Turn::Elsewhere);
    settle_all(claim).await;
    for _ in 0..2 {
        client.batch_execute(&append).await.unwrap();
        assert_eq!(relay.drain_once().await.unwrap(), Turn::Elsewhere, "no shard is locked now");
        settle_all(other.lock_and_fetch(&all_shards, 0, 64, 1000).await.unwrap()).await;
    }
    assert_eq!(relay.drain_once().await.unwrap(), Turn::Idle);

    client.batch_execute(&append).await.unwrap();
    assert_eq!(relay.drain_once().await.unwrap(), Turn::Elsewhere);
    assert_eq!(relay.drain_once().await.unwrap(), Turn::Moved { rows: 20 }, "the standby must take over");
    client.batch_execute(&append).await.unwrap();
    assert_eq!(relay.drain_once().await.unwrap(), Turn::Moved { rows: 20 }, "the replica must stay active");

    // A standby must also publish a row that has been made pending again, even if no other row is pending.
    client.batch_execute(&append).await.unwrap();
    let claim = other.lock_and_fetch(&all_shards, 0, 64, 1000).await.unwrap();
    assert_eq!(relay.drain_once().await.unwrap(), Turn::Elsewhere);
    settle_all(claim).await;
    let requeue = "update outbox set published_at = null where id = 1;
                 insert into outbox_recalled (shard, id, created_at)
                 select shard, id, created_at from outbox where id = 1";
    client.batch_execute(requeue).await.unwrap();
    // Run two iterations, because the standby may take over only at its second poll. This happens if an open
    // transaction elsewhere on the server has held back the watermark, which is the id at which polls start to search.
    let turns = [relay.drain_once().await.unwrap(), relay.drain_once().await.unwrap()];
    assert!(turns.contains(&Turn::Moved { rows: 1 }), "{turns:?}");
    relay.close().await;
}

/// Two replicas can each lock some of the shards. If a replica stood by unless it could lock all of them, both replicas
/// would stand by. Nothing would then be published until their next poll.
#[tokio::test]
async fn replica_does_not_stand_by_if_it_can_lock_at_least_one_shard() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    let client = database.client().await;
    let options = Options { max_shards: 64, ..relay_options() };
    let mut relay = Worker::new(relay_setup(&database.url, &kafka, options, Mode::Forever));
    let mut other = Session::connect(&session_options(&database.url)).await.unwrap();

    client.batch_execute(&append(&topic)).await.unwrap();
    let wanted = other.poll().await.unwrap().shards;
    let all_but_one = wanted.len() as i64 - 1;
    let claim = other.lock_and_fetch(&wanted, 0, all_but_one, 1000).await.unwrap();
    let Turn::Moved { rows } = relay.drain_once().await.unwrap() else { panic!("one shard was left") };
    assert_eq!(rows + settle_all(claim).await as usize, 20);
    client.batch_execute(&append(&topic)).await.unwrap();
    assert_eq!(relay.drain_once().await.unwrap(), Turn::Moved { rows: 20 });
    relay.close().await;
}

/// Under a backlog, the three workers of one replica claim, send and mark concurrently.
#[tokio::test]
async fn concurrent_workers_of_one_replica_publish_a_backlog_in_order_without_duplicates() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    let backlog = format!(
        "insert into outbox (aggregate_id, topic, payload)
         select 'a-' || n % 500, '{topic}', '{{}}' from generate_series(1, 60000) n"
    );
    database.client().await.batch_execute(&backlog).await.unwrap();
    let options = Options { batch_size: 1000, max_shards: 16, ..relay_options() };
    let mut setup = relay_setup(&database.url, &kafka, options, Mode::UntilDrained);
    setup.source.workers = 3;
    let relay = tokio::spawn(relay::run(vec![setup], CancellationToken::new()));
    let claims = "select count(distinct pid) from pg_locks
                   where relation = 'outbox_shard'::regclass and mode = 'RowShareLock'
                     and database = (select oid from pg_database where datname = current_database())";
    until("two claims at a time", async || (database.number(claims).await > 1).then_some(())).await;
    assert_eq!(relay.await.unwrap().unwrap().published, 60_000);
    let history = history(&testkit::read(&topic).await);
    assert_eq!((history.ids.len(), history.repeats, history.out_of_order().len()), (60_000, 0, 0));
}

#[tokio::test]
async fn three_replicas_with_default_settings_each_publish_a_share_of_a_backlog() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    let (client, shutdown) = (database.client().await, CancellationToken::new());
    let relays = [(); 3]
        .map(|()| testkit::start_relay(&database.url, &kafka, Options::default(), Mode::Forever, &shutdown));
    let shares = async || -> Vec<f64> {
        outbox::replicas::replicas(&client).await.unwrap().iter().map(|replica| replica.share).collect()
    };
    until("all replicas", async || (shares().await.len() == 3).then_some(())).await;

    let backlog = format!(
        "insert into outbox (aggregate_id, topic, payload)
         select 'a-' || n % 5000, '{topic}', '{{}}' from generate_series(1, 120000) n"
    );
    client.batch_execute(&backlog).await.unwrap();
    let published = "select count(published_at) from outbox";
    until("the backlog to drain", async || (database.number(published).await == 120_000).then_some(())).await;
    until("every share to show", async || shares().await.iter().all(|share| *share > 0.1).then_some(()))
        .await;
    shutdown.cancel();
    for relay in relays {
        assert!(relay.await.unwrap().published > 12_000);
    }
    assert!(shares().await.is_empty(), "a replica that has stopped keeps no slice");
    let history = history(&testkit::read(&topic).await);
    assert_eq!((history.ids.len(), history.out_of_order().len()), (120_000, 0));
}
