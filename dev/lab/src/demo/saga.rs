//! The second half of the demo: runs the whole shop, places orders with different outcomes, and kills a publisher.

use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use local_dev::local::State;
use operations::shop::{
    client::Server,
    verify::{Finding, WaitLimits, audit_until_settled},
};
use telemetry::output::note;

use super::step_log::StepLog;
use crate::{
    shop::{self, WatchedOrder},
    steps,
};

/// The maximum wait for the shop to finish all orders.
const SETTLE_LIMITS: WaitLimits =
    WaitLimits { whole: Duration::from_secs(45), quiet: Duration::from_secs(45) };

/// The index of the publisher that the demo kills, in the shop's list of processes.
const PUBLISHER: usize = 5;

struct Case {
    description: &'static str,
    lines: &'static [(&'static str, i32)],
    token: &'static str,
    outcome: &'static str,
    proves: &'static str,
}

const CASES: [Case; 6] = [
    Case {
        description: "a latte and a croissant",
        lines: &[("latte", 1), ("croissant", 1)],
        token: "tok_good",
        outcome: "completed",
        proves: "payment is captured and stock is committed",
    },
    Case {
        description: "six panettoni with five in stock",
        lines: &[("espresso", 1), ("panettone", 6)],
        token: "tok_good",
        outcome: "cancelled (out_of_stock)",
        proves: "the payment is released",
    },
    Case {
        description: "a declined card",
        lines: &[("mocha", 2)],
        token: "tok_declined",
        outcome: "cancelled (payment_declined)",
        proves: "the stock is released",
    },
    Case {
        description: "the provider charges, then times out",
        lines: &[("flat-white", 1)],
        token: "tok_timeout_once",
        outcome: "completed",
        proves: "a retry after a timeout charges only once",
    },
    Case {
        description: "the provider charges, then returns 500",
        lines: &[("americano", 3)],
        token: "tok_500_after_once",
        outcome: "completed",
        proves: "a retry after an error charges only once",
    },
    Case {
        description: "a payment that fails at capture",
        lines: &[("cappuccino", 1)],
        token: "tok_capture_declined",
        outcome: "cancelled (capture_failed)",
        proves: "a confirmed order can be compensated",
    },
];

/// Shows the orders' progress. On a terminal, each order has one line that is updated in place. Otherwise, a new line
/// is printed for each status change.
struct Progress {
    screen: MultiProgress,
    rows: Vec<ProgressBar>,
}

impl Progress {
    fn new() -> anyhow::Result<Self> {
        let screen = MultiProgress::new();
        let style = ProgressStyle::with_template("  {spinner} {prefix:42} {msg}")?;
        let rows = CASES.iter().map(|case| {
            let row = screen
                .add(ProgressBar::new_spinner().with_style(style.clone()).with_prefix(case.description));
            row.enable_steady_tick(Duration::from_millis(100));
            row
        });
        let rows = rows.collect();
        Ok(Self { screen, rows })
    }

    fn update(&self, row: &ProgressBar, case: &Case, now: &WatchedOrder) {
        let text =
            format!("{:<10} {:<28} {:>5.1} s", now.order_id, now.status_text(), now.took.as_secs_f32());
        if self.screen.is_hidden() {
            note(format_args!("    {:42} {text}", case.description));
        } else {
            row.set_message(text);
        }
    }

    fn clear(&self) {
        for row in &self.rows {
            row.finish_and_clear();
        }
    }
}

/// Places one order for each of the [`CASES`] concurrently, and watches each until it is completed or cancelled.
pub(super) async fn place_all(order_service: &Server) -> anyhow::Result<Vec<WatchedOrder>> {
    let progress = Progress::new()?;
    let orders = CASES.iter().zip(&progress.rows).map(|(case, row)| {
        shop::place_and_watch(order_service, case.lines, case.token, |now| progress.update(row, case, now))
    });
    let orders = futures::future::try_join_all(orders).await;
    progress.clear();
    orders
}

pub(super) fn check_outcomes(orders: &[WatchedOrder], log: &mut StepLog) {
    for (case, ordered) in CASES.iter().zip(orders) {
        let action =
            format!("{}: {} ({:.1} s)", ordered.order_id, case.description, ordered.took.as_secs_f32());
        log.check(action, ordered.status_text(), &case.outcome.to_owned(), case.proves);
    }
}

/// Waits for the shop to finish its orders, runs the invariant checks of `brewctl verify`, and returns their findings.
pub(super) async fn check_all(state: &State, log: &mut StepLog) -> anyhow::Result<Vec<Finding>> {
    let (_, findings) = audit_until_settled(&state.servers()?, SETTLE_LIMITS).await?;
    let broken = findings.iter().filter(|finding| !finding.holds()).count();
    log.check("count failed invariant checks", broken, &0, "stock and money add up (see below)");
    Ok(findings)
}

/// Starts the shop, places the orders and records how each one ends. Kills one publisher while the orders are in
/// progress. Returns the findings of `brewctl verify`.
pub(super) async fn run(state: &State, log: &mut StepLog) -> anyhow::Result<Vec<Finding>> {
    note("  starting the shop: four services and two publishers");
    let mut shop = shop::open(state, 0).await?;
    let server = Server::at(&shop.orders_url)?;
    let (orders, killed) = tokio::join!(place_all(&server), shop.kill(PUBLISHER));
    let orders = orders?;
    log.check(
        "kill one of the two publishers",
        killed?,
        &"outbox-publisher",
        "the other publisher takes over its shards",
    );
    check_outcomes(&orders, log);
    let findings = check_all(state, log).await?;
    shop.close().await?;
    let left = steps::outbox_pending(state).await?;
    log.check("count pending rows", left, &0, "every event was published");
    Ok(findings)
}
