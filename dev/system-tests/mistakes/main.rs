//! Ordinary mistakes in each service's database, under mixed traffic. `make test-mistakes` runs them.
//!
//! `rule.rs` judges every case, and docs/shop/guarantees.md promises what it checks.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]
#![allow(clippy::print_stdout, reason = "the log of a case shows its figures")]

mod mistake;
mod rule;
#[path = "../shop/mod.rs"]
mod shop;

use mistake::Mistake::{Constraint, Grant, Migration, NoConnections, RowLock, TableLock, Trigger};
use rule::{Case, HELD_OFFSET, STALLED_PIPELINE, STUCK_ORDER};
use shop::{INVENTORY, ORDERS, PAYMENTS};

/// Conditions on order-service's `orders`, which select the orders that a mistake touches.
const MOCHAS: &str = "exists (select from order_lines where order_id = id and sku = 'mocha')";
const ONE_IN_FIVE: &str = "id % 5 = 0";

macro_rules! cases {
    ($($name:ident: $case:expr;)*) => {
        $(
            #[tokio::test]
            async fn $name() {
                $case.check().await;
            }
        )*
    };
}

// The tests start in the order of their names, so the longest have an `a` in front.
cases! {
    a_stuck_order_is_reported: Case::new(ORDERS, Trigger { table: "orders", rows: "new.id % 5 = 0", code: "P0001" })
        .touching(ONE_IN_FIVE)
        .until_status_reports(STUCK_ORDER);

    a_migration_in_inventory: Case::new(INVENTORY, Migration("reservation_lines"))
        .for_two_minutes()
        .until_status_reports(HELD_OFFSET);
    a_migration_in_orders: Case::new(ORDERS, Migration("order_history")).for_two_minutes();
    a_migration_in_payments: Case::new(PAYMENTS, Migration("gateway_calls")).for_two_minutes();

    trigger_in_inventory:
        Case::new(INVENTORY, Trigger { table: "stock", rows: "new.sku = 'mocha'", code: "U0001" }).touching(MOCHAS);
    trigger_in_payments:
        Case::new(PAYMENTS, Trigger { table: "payments", rows: "new.order_id ~ '[05]$'", code: "40001" })
            .touching(ONE_IN_FIVE);
    trigger_for_every_void:
        Case::new(PAYMENTS, Trigger { table: "payments", rows: "new.status = 'voiding'", code: "P0001" })
            .touching("status = 'cancelled'")
            .without_dead_letters();

    constraint_in_inventory:
        Case::new(INVENTORY, Constraint { table: "reservation_lines", check: "sku <> 'mocha'" }).touching(MOCHAS);
    constraint_in_orders:
        Case::new(ORDERS, Constraint { table: "order_history", check: "order_id % 5 <> 0" }).touching(ONE_IN_FIVE);
    constraint_in_payments:
        Case::new(PAYMENTS, Constraint { table: "gateway_calls", check: "order_id !~ '[05]$' or state <> 'done'" })
            .touching(ONE_IN_FIVE);

    grant_in_inventory: Case::new(INVENTORY, Grant("update on stock"));
    grant_in_orders: Case::new(ORDERS, Grant("insert on order_history"));
    grant_in_payments: Case::new(PAYMENTS, Grant("insert on gateway_calls"));
    a_grant_that_only_the_payment_worker_needs:
        Case::new(PAYMENTS, Grant("insert on outbox")).until_status_reports(STALLED_PIPELINE).for_two_minutes();

    row_lock_in_inventory: Case::new(INVENTORY, RowLock("stock where sku = 'mocha'")).touching(MOCHAS);
    row_lock_in_orders: Case::new(ORDERS, RowLock("orders where status = 'pending'")).touching(rule::EARLIER);
    row_lock_in_payments:
        Case::new(PAYMENTS, RowLock("payments where status in ('authorizing', 'authorized')")).touching(rule::EARLIER);

    table_lock_in_inventory: Case::new(INVENTORY, TableLock("stock"));
    table_lock_in_orders: Case::new(ORDERS, TableLock("order_history"));
    table_lock_in_payments: Case::new(PAYMENTS, TableLock("payments"));

    no_connections_to_inventory: Case::new(INVENTORY, NoConnections);
    no_connections_to_orders: Case::new(ORDERS, NoConnections);
    no_connections_to_payments: Case::new(PAYMENTS, NoConnections);
}
