//! Tests in which a publisher is frozen with SIGSTOP for longer than its timeouts, and then resumes.

use nix::sys::signal::Signal;

use crate::{
    common::{Stage, terminate},
    support::{SHORT_TIMEOUTS, rounds, seeded_rng},
};

/// The publisher is frozen after it has locked shards and fetched their rows, but before it sends the rows. Postgres
/// ends the idle transaction, which releases the shards. Another publisher sends those rows and newer rows of the same
/// aggregates.
///
/// After SIGCONT, the first publisher sends its stale batch, but cannot mark the rows. The stale records are
/// duplicates, and the first copies of all events are still in order. The publisher then resumes normal work.
#[tokio::test]
async fn a_frozen_publisher_causes_duplicates_but_no_loss_or_reordering() {
    let mut rng = seeded_rng("frozen");
    for _ in 0..rounds() {
        let stage = Stage::polling(testkit::kafka()).await;
        stage.append(1000, 50).await;
        let points = format!("relay-claimed={}*off->1*delay(2000)->off", rng.u32(0..10));
        let frozen = stage.publisher(&[&SHORT_TIMEOUTS[..], &[("FAILPOINTS", &points)]].concat());
        // Wait until the fail point is delaying the transaction that has locked the shards. No other transaction stays
        // idle for 600 ms.
        let in_claim = "select count(*) from pg_stat_activity
                         where datname = current_database() and application_name = 'brew-relay'
                           and state = 'idle in transaction'
                           and clock_timestamp() - state_change > interval '600 milliseconds'";
        testkit::until("its claim", async || (stage.number(in_claim).await == 1).then_some(())).await;
        frozen.signal(Signal::SIGSTOP);
        stage.append(1000, 50).await;
        let other = stage.publisher(&SHORT_TIMEOUTS);
        stage.until_published().await;
        terminate(other).await;
        frozen.signal(Signal::SIGCONT);
        stage.append(1000, 50).await;
        stage.until_published().await;
        terminate(frozen).await;
        assert!(
            stage.assert_delivered().await.repeats > 0,
            "the thawed publisher did not send its stale batch"
        );
    }
}

/// With the default settings, `idle_in_transaction_timeout_ms` is 30 seconds, and a polling publisher uses a third of
/// that. Postgres therefore ends the frozen publisher's transaction after 10 seconds. The test accepts 9 to 19 seconds,
/// so it fails if Postgres waits for the full 30.
#[tokio::test]
async fn second_publisher_takes_over_the_shards_of_a_frozen_publisher_after_9_to_19_seconds() {
    let stage = Stage::polling(testkit::kafka()).await;
    stage.append(50, 50).await;
    let frozen = stage.publisher(&[("FAILPOINTS", "relay-claimed=1*delay(2000)->off")]);
    let claimed_at = "select coalesce(max(extract(epoch from state_change)), 0)::bigint from pg_stat_activity
                       where datname = current_database() and application_name = 'brew-relay'
                         and state = 'idle in transaction' and query like '%oldest pending rows%'";
    let claimed_at =
        testkit::until("its claim", async || Some(stage.number(claimed_at).await).filter(|at| *at > 0)).await;
    frozen.signal(Signal::SIGSTOP);
    let other = stage.publisher(&[]);
    stage.until_published().await;
    let stalled =
        stage.number("select extract(epoch from max(published_at))::bigint from outbox").await - claimed_at;
    assert!((9..20).contains(&stalled), "the shards stalled for {stalled} s");
    frozen.signal(Signal::SIGCONT);
    terminate(frozen).await;
    terminate(other).await;
    stage.assert_delivered().await;
}
