//! Tests that run `brewctl` against the shared test servers, which it finds through `DATABASE_URL` and `KAFKA_BROKERS`.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

mod bench;
mod custom_outboxes;
mod dead_letters;
mod harness;
mod help;
mod lab_steps;
mod local;
mod outbox_verify;
mod parked_rows;
mod secrets;
mod shutdown;
mod state_folder;
mod storm;
mod trace;

use harness::Lab;

/// This test runs its scenarios one after another. They cannot run in parallel, because they all use the shop's fixed
/// topic and database names.
#[tokio::test]
async fn brewctl_commands_pass_their_end_to_end_scenarios_on_the_shop() {
    let lab = Lab::new("lab");
    local::commands_refuse_another_state_folders_shop(&lab).await;
    lab_steps::exactly_once_delivery_survives_a_crash(&lab).await;
    lab_steps::each_step_prints_the_expected_counts(&lab).await;
    dead_letters::a_dead_letter_is_listed_shown_redriven_and_discarded(&lab).await;
    parked_rows::a_parked_row_is_listed_explained_and_resolved(&lab).await;
    storm::load_reports_completed_orders(&lab).await;
    storm::invariants_hold_under_random_kills(&lab).await;
    storm::invariants_hold_with_a_faulty_provider(&lab).await;
    storm::concurrent_orders_do_not_oversell(&lab).await;
    storm::verify_detects_each_seeded_bug(&lab).await;
    lab_steps::dual_writes_lose_or_invent_events(&lab).await;
    trace::each_order_is_one_trace_in_jaeger(&lab).await;
    local::an_interrupted_run_stops_its_servers(&lab).await;
    local::a_run_reports_a_server_that_stopped(&lab).await;
}
