//! The operations matrix: every kind of installation meets every routine operation on its database. A **cell** is one
//! such pair. `cell.rs` has the rule that each cell must meet. To extend the matrix, add an entry to
//! `installations.rs` or `operations.rs`.
//!
//! `BREW_CELLS=N` runs a sample of N cells, which `BREW_FAULT_SEED` selects. `BREW_CELL=TEXT` runs the cells whose
//! names contain the text.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]
#![allow(clippy::print_stdout, reason = "reports each cell")]

mod cases;
mod cell;
mod installations;
mod operations;
mod site;

use std::panic::AssertUnwindSafe;

use futures::{FutureExt, StreamExt, stream};

use cell::Cell;
use installations::INSTALLATIONS;
use operations::OPERATIONS;

const CONCURRENT_CELLS: usize = 3;

fn all_cells() -> impl Iterator<Item = Cell> {
    OPERATIONS
        .iter()
        .flat_map(|operation| INSTALLATIONS.iter().map(|installation| Cell { installation, operation }))
}

fn selected_cells() -> Vec<Cell> {
    let filter = std::env::var("BREW_CELL").unwrap_or_default();
    let mut cells: Vec<_> = all_cells().filter(|cell| cell.name().contains(&filter)).collect();
    if let Ok(count) = std::env::var("BREW_CELLS") {
        let seed =
            std::env::var("BREW_FAULT_SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
        println!("BREW_FAULT_SEED={seed}");
        fastrand::Rng::with_seed(seed).shuffle(&mut cells);
        cells.truncate(count.parse().unwrap());
    }
    cells
}

/// Runs `cell`, prints its result, and returns whether it met the rule.
async fn passes(cell: &Cell, settings: &[(&str, &str)]) -> bool {
    let result = AssertUnwindSafe(cell.run(settings)).catch_unwind().await;
    match &result {
        Ok(fixes) => println!("ok      {}: {} fix(es)", cell.name(), fixes.len()),
        Err(_) => println!("FAILED  {}", cell.name()),
    }
    result.is_ok()
}

#[tokio::test]
async fn every_event_arrives_after_a_routine_operation_or_doctor_prints_a_working_fix() {
    let cells = selected_cells();
    assert!(!cells.is_empty());
    let run = async |cell: &Cell| (!passes(cell, &[]).await).then(|| cell.name());
    let results: Vec<_> = stream::iter(&cells).map(run).buffer_unordered(CONCURRENT_CELLS).collect().await;
    let failed: Vec<_> = results.into_iter().flatten().collect();
    println!("{} of {} cells passed", cells.len() - failed.len(), cells.len());
    assert!(failed.is_empty(), "{failed:#?}");
}

/// The two panics that this test prints are expected.
#[tokio::test]
async fn matrix_fails_if_the_drift_check_is_switched_off() {
    for name in [
        "bridge without --done / recreate the application's table",
        "default schema / give published_at a default",
    ] {
        let cell = all_cells().find(|cell| cell.name() == name).unwrap();
        let run = AssertUnwindSafe(cell.run(&[("FAILPOINTS", "drift-check=return")])).catch_unwind().await;
        assert!(run.unwrap_err().downcast_ref::<String>().unwrap().contains("other events arrived"));
    }
}
