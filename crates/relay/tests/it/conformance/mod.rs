//! Scenarios that every publish mode must pass, and that deliberately incorrect relays must fail. To add a mode, add a
//! variant to [`Driver`] and a test here.

mod driver;
mod fixture;
mod incorrect;
mod scenarios;

use driver::Driver;
use incorrect::Mistake;
use scenarios::{
    late_commit_is_not_skipped, newer_event_waits_for_older_event, rejected_record_is_not_lost,
    replicas_keep_order, shutdown_causes_no_duplicates, terminated_sessions_reconnect,
};

/// Runs all scenarios. They run in sequence, because each one creates a database.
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
async fn polling_conforms() {
    conforms(Driver::Polling).await;
}

/// In this mode, a duplicate fails every scenario.
#[tokio::test]
async fn exactly_once_conforms() {
    conforms(Driver::ExactlyOnce).await;
}

#[tokio::test]
async fn cdc_conforms() {
    conforms(Driver::Cdc).await;
}

#[tokio::test]
async fn in_process_conforms() {
    conforms(Driver::InProcess).await;
}

#[tokio::test]
async fn a_relay_that_marks_before_the_ack_fails() {
    let verdict = rejected_record_is_not_lost(Driver::Incorrect(Mistake::MarksBeforeAck)).await;
    assert!(verdict.clone().unwrap_err().contains("lost"), "{verdict:?}");
}

#[tokio::test]
async fn a_relay_with_a_cursor_by_id_fails() {
    let verdict = late_commit_is_not_skipped(Driver::Incorrect(Mistake::CursorById), false).await;
    assert!(verdict.clone().unwrap_err().contains("lost"), "{verdict:?}");
}

#[tokio::test]
async fn a_relay_that_locks_rows_fails() {
    let verdict = replicas_keep_order(Driver::Incorrect(Mistake::LocksRows), 2).await;
    assert!(verdict.clone().unwrap_err().contains("out of order"), "{verdict:?}");
}

#[tokio::test]
async fn a_relay_that_locks_and_reads_in_one_statement_fails() {
    let verdict = replicas_keep_order(Driver::Incorrect(Mistake::LocksAndReadsAtOnce), 2).await;
    assert!(verdict.clone().unwrap_err().contains("repeats"), "{verdict:?}");
}
