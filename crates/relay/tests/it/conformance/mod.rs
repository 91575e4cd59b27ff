//! Scenarios that every publish mode must pass, and that deliberately incorrect relays must fail. To add a mode, add a
//! variant to [`Driver`] and a test here.

mod driver;
mod fixture;
mod incorrect;
mod layouts;
mod scenarios;

use driver::Driver;
use incorrect::Mistake;
use scenarios::{
    late_commit_is_not_skipped, newer_event_waits_for_older_event, rejected_record_is_not_lost,
    replicas_keep_order, shutdown_causes_no_duplicates, terminated_sessions_reconnect,
};

/// Runs all scenarios. They run in sequence to limit the load, because each scenario creates a database.
async fn conforms(driver: Driver) {
    for restarted in [false, true] {
        assert_eq!(late_commit_is_not_skipped(driver, restarted).await, Ok(()), "{driver:?} {restarted}");
    }
    assert_eq!(newer_event_waits_for_older_event(driver).await, Ok(()), "{driver:?}");
    assert_eq!(rejected_record_is_not_lost(driver).await, Ok(()), "{driver:?}");
    assert_eq!(shutdown_causes_no_duplicates(driver).await, Ok(()), "{driver:?}");
    assert_eq!(terminated_sessions_reconnect(driver).await, Ok(()), "{driver:?}");
    for replicas in [2, 4] {
        assert_eq!(replicas_keep_order(driver, replicas).await, Ok(()), "{driver:?}, {replicas} replicas");
    }
}

#[tokio::test]
async fn polling_relay_passes_all_conformance_scenarios() {
    conforms(Driver::Polling).await;
}

/// With exactly-once delivery, every scenario also checks that no event is duplicated.
#[tokio::test]
async fn exactly_once_relay_passes_all_conformance_scenarios() {
    conforms(Driver::ExactlyOnce).await;
}

#[tokio::test]
async fn cdc_relay_passes_all_conformance_scenarios() {
    conforms(Driver::Cdc).await;
}

#[tokio::test]
async fn relay_with_extra_kafka_clients_passes_all_conformance_scenarios() {
    for driver in [Driver::PooledPolling, Driver::PooledCdc] {
        let has_pool = async || (messaging::producer::extra_clients() > 0).then_some(());
        tokio::join!(conforms(driver), testkit::until("extra clients", has_pool));
    }
}

#[tokio::test]
async fn relay_with_fewer_connections_than_outboxes_passes_all_conformance_scenarios() {
    conforms(Driver::Tenants).await;
}

#[tokio::test]
async fn in_process_relay_passes_all_conformance_scenarios() {
    conforms(Driver::InProcess).await;
}

/// These scenarios mostly wait, so the modes run side by side.
async fn in_every_mode(scenario: impl AsyncFn(Driver)) {
    let drivers = [Driver::Polling, Driver::ExactlyOnce, Driver::Cdc, Driver::InProcess, Driver::Tenants];
    futures::future::join_all(drivers.map(|driver| scenario(driver))).await;
}

#[tokio::test]
async fn layout_keeps_keys_in_place_until_a_cut() {
    in_every_mode(layouts::keys_move_only_at_a_cut).await;
}

#[tokio::test]
async fn layout_is_followed_by_extra_kafka_clients() {
    tokio::join!(
        layouts::keys_move_only_at_a_cut(Driver::PooledPolling),
        layouts::keys_move_only_at_a_cut(Driver::PooledCdc)
    );
}

#[tokio::test]
async fn layout_of_a_recreated_topic_is_replaced() {
    in_every_mode(layouts::recreated_topic_is_bound_afresh).await;
}

#[tokio::test]
async fn cluster_of_another_outbox_gets_no_event() {
    in_every_mode(layouts::other_cluster_gets_nothing).await;
}

#[tokio::test]
async fn cluster_changes_with_a_move() {
    in_every_mode(layouts::replica_follows_a_move).await;
}

#[tokio::test]
async fn conformance_suite_detects_lost_events_if_a_relay_marks_rows_before_the_ack() {
    let verdict = rejected_record_is_not_lost(Driver::Incorrect(Mistake::MarksBeforeAck)).await;
    assert!(verdict.clone().unwrap_err().contains("lost"), "{verdict:?}");
}

#[tokio::test]
async fn conformance_suite_detects_lost_events_if_a_relay_reads_only_above_the_last_seen_id() {
    let verdict = late_commit_is_not_skipped(Driver::Incorrect(Mistake::CursorById), false).await;
    assert!(verdict.clone().unwrap_err().contains("lost"), "{verdict:?}");
}

#[tokio::test]
async fn conformance_suite_detects_reordering_if_a_relay_locks_rows_instead_of_shards() {
    let verdict = replicas_keep_order(Driver::Incorrect(Mistake::LocksRows), 2).await;
    assert!(verdict.clone().unwrap_err().contains("out of order"), "{verdict:?}");
}

#[tokio::test]
async fn conformance_suite_detects_duplicates_if_a_relay_locks_and_fetches_in_one_statement() {
    let verdict = replicas_keep_order(Driver::Incorrect(Mistake::LocksAndReadsAtOnce), 2).await;
    assert!(verdict.clone().unwrap_err().contains("repeats"), "{verdict:?}");
}
