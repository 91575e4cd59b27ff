//! Crashes a publisher at each fail point in the code that publishes a batch. The tests run with one, two and four
//! publishers. The publisher passes the fail point a random number of times before it crashes.

use nix::sys::signal::Signal;
use relay::Mode;
use tokio_util::sync::CancellationToken;

use crate::{
    common::{CRASH_POINTS, Repeats, Stage, crash_at, pending_rows},
    support::{env_number, rounds, seeded_rng},
};

/// Upper limits on how often a publisher passes a fail point before it crashes. `MAX_RECORDS` applies to fail points
/// that are reached once per record, and `MAX_BATCHES` to fail points that are reached once per batch. A batch has 40
/// records, so both limits put the crash within the first five batches.
const MAX_RECORDS: u32 = 200;
const MAX_BATCHES: u32 = 5;

#[tokio::test]
async fn polling_loses_no_event_if_a_publisher_crashes_at_a_random_moment() {
    let mut rng = seeded_rng("crash points");
    for _ in 0..rounds() {
        for (point, repeats) in CRASH_POINTS {
            for replicas in [1, 2, 4] {
                let passes = passes(&mut rng, point);
                crash_at(&Stage::polling(testkit::kafka()).await, (point, passes), replicas, repeats).await;
            }
        }
    }
}

/// The two modes are tested separately. Each crash happens at a random moment.
#[tokio::test]
async fn no_event_is_lost_if_a_publisher_crashes_in_either_exactly_once_mode_or_cdc_mode() {
    let mut rng = seeded_rng("exactly-once and CDC crash points");
    for _ in 0..rounds() {
        for (point, repeats) in CRASH_POINTS {
            for replicas in [1, 2, 4] {
                let stage = Stage::exactly_once(testkit::kafka()).await;
                let at = (point, passes(&mut rng, point));
                crash_at(&stage, at, replicas, Repeats::None).await;
                // Skip `relay-claimed` in CDC mode. That fail point comes right after the query for pending rows. A
                // publisher does not run that query while it reads the WAL.
                if point != "relay-claimed" {
                    let repeats = if point == "relay-all-acked" { repeats } else { Repeats::Any };
                    let at = (point, passes(&mut rng, point));
                    crash_at(&Stage::cdc(testkit::kafka()).await, at, replicas, repeats).await;
                }
            }
        }
    }
}

/// A second relay publishes the same outbox from the test process, as a service with `relay.in_process` would.
#[tokio::test]
async fn no_event_is_lost_if_a_publisher_crashes_while_an_in_process_relay_shares_its_outbox() {
    let mut rng = seeded_rng("crash points with an in-process relay");
    for _ in 0..rounds() {
        for (point, repeats) in CRASH_POINTS {
            let stage = Stage::polling(testkit::kafka()).await;
            let shutdown = CancellationToken::new();
            let (url, options) = (&stage.database.url, testkit::relay_options());
            let in_process = testkit::start_relay(url, &stage.kafka, options, Mode::Forever, &shutdown);
            let passes = passes(&mut rng, point);
            crash_at(&stage, (point, passes), 1, repeats).await;
            shutdown.cancel();
            assert!(in_process.await.unwrap().published > 0, "the in-process relay published nothing");
        }
    }
}

fn passes(rng: &mut fastrand::Rng, point: &str) -> u32 {
    match point {
        "producer-enqueued" | "producer-acked" => rng.u32(0..MAX_RECORDS),
        _ => rng.u32(0..MAX_BATCHES),
    }
}

/// Kills `BREW_KILLS` publishers (1,000 by default) one after another, at random moments, while events are inserted. A
/// `read_committed` consumer must see each event once.
#[tokio::test]
async fn exactly_once_delivers_each_event_once_although_a_thousand_publishers_are_killed() {
    let kills = env_number("BREW_KILLS").unwrap_or(1000);
    let mut rng = seeded_rng("kills");
    let stage = Stage::exactly_once(testkit::kafka()).await;
    let sessions = "select count(*) from pg_stat_activity
                  where datname = current_database() and application_name = 'brew-relay'";
    let client = stage.database.client().await;
    for kill in 1..=kills {
        if pending_rows(&client).await < 400 {
            stage.append(400, 50).await;
        }
        let publisher = stage.publisher(&[]);
        let count = async || client.query_one(sessions, &[]).await.unwrap().get::<_, i64>(0);
        testkit::until("sessions", async || (count().await > 0).then_some(())).await;
        let before = pending_rows(&client).await;
        // Let the publisher send zero to three batches of 40 rows before it is killed.
        let enough = i64::from(rng.u32(0..4)) * 40;
        let has_progressed = async || (before - pending_rows(&client).await >= enough).then_some(());
        testkit::until("progress", has_progressed).await;
        publisher.signal(Signal::SIGKILL);
        publisher.ended().await;
        if kill % 100 == 0 {
            eprintln!("{kill} kills");
        }
    }
    stage.drain().await;
    assert_eq!(stage.assert_delivered().await.repeats, 0, "after {kills} kills");
}
