//! Measures the whole shop with its default settings: at low load, at capacity and under overload.

use anyhow::Context;
use operations::shop::{client::Server, verify::audit_until_settled};
use serde::Serialize;
use telemetry::output::note;

use super::{
    args::Args,
    correctness::{Check, Checked},
    environment::Environment,
};
use crate::{
    load::{self, Plan, Run},
    shop, steps,
};

const LOW_RATE: u32 = 20;
const FIRST_GUESS: u32 = 500;
const SLOW_PROVIDER_MS: u16 = 300;
/// The duration of the overload run, as a multiple of `--shop-duration`.
const OVERLOAD_LENGTH: u32 = 6;

#[derive(Serialize)]
pub(crate) struct ShopRuns {
    pgbench_per_second: Option<f64>,
    low_load: Run,
    peak: Run,
    slow_provider: Run,
    overload: Run,
    with_stored_orders: Option<Run>,
}

impl ShopRuns {
    fn all(&self) -> Vec<(&'static str, &Run)> {
        let mut runs = vec![
            ("low load", &self.low_load),
            ("peak", &self.peak),
            ("300 ms provider", &self.slow_provider),
            ("overload", &self.overload),
        ];
        runs.extend(self.with_stored_orders.iter().map(|run| ("stored orders", run)));
        runs
    }

    pub(crate) fn show(&self) {
        load::show(&self.all(), self.pgbench_per_second);
    }
}

pub(crate) async fn measure(env: &Environment, args: &Args) -> anyhow::Result<Option<Checked<ShopRuns>>> {
    let state = &env.state;
    if !state.is_local() {
        note(
            "  skipped on servers from DATABASE_URL or KAFKA_BROKERS, which may hold a real shop; use `brewctl load`",
        );
        return Ok(None);
    }
    let pgbench_per_second = load::pgbench(state, args.shop_duration).await?;
    steps::prepare_servers(state).await?;
    let shop = shop::open(state, 0).await?;
    let server = Server::at(&shop.orders_url)?;
    let run = async |plan| load::measure(plan, &server, Some(state), Some(&shop)).await;
    let capacity =
        |run: &Run| anyhow::Ok(run.completion.context("no order was completed")?.per_second as u32);

    let mut plan = Plan {
        rate: FIRST_GUESS,
        duration: args.shop_duration,
        traffic: load::Traffic::Plain,
        retry_rejected: false,
        provider_delay: None,
    };
    // The broker's JVM is still compiling during the first run, which would end the search at half the capacity.
    run(plan).await?;
    // Double the rate until the shop falls behind.
    loop {
        let reached = capacity(&run(plan).await?)?;
        if reached < plan.rate * 3 / 4 {
            plan.rate = reached * 5 / 4 + 1;
            break;
        }
        plan.rate *= 2;
    }
    let low_load = run(Plan { rate: LOW_RATE, ..plan }).await?;
    let peak = run(plan).await?;
    let slow_provider = run(Plan { provider_delay: Some(SLOW_PROVIDER_MS), ..plan }).await?;
    let overload =
        run(Plan { rate: 3 * capacity(&peak)?.max(1), duration: OVERLOAD_LENGTH * plan.duration, ..plan })
            .await?;
    let mut runs =
        ShopRuns { pgbench_per_second, low_load, peak, slow_provider, overload, with_stored_orders: None };
    if let Some(count) = args.stored_orders {
        load::store_orders(state, count).await?;
        run(plan).await?;
        runs.with_stored_orders = Some(run(plan).await?);
    }

    let (totals, findings) = audit_until_settled(&state.servers()?, load::SETTLE_LIMITS).await?;
    shop.close().await?;
    let mut other: Vec<String> = findings
        .iter()
        .filter(|finding| !finding.holds())
        .map(|finding| finding.title().to_owned())
        .collect();
    for (name, run) in runs.all() {
        if run.acceptance.failed > 0
            || run.completion.map(|done| done.completed) != Some(run.acceptance.accepted)
        {
            other.push(format!("{name}: some orders failed or were not completed"));
        }
    }
    Ok(Some(Checked::new(Check { events: totals.order_records as u64, other, ..Check::default() }, runs)))
}
