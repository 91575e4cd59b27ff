//! `brewctl load`: places orders at a fixed rate, and measures how fast they are accepted and completed.

mod completion;
mod failed_server;
pub(crate) mod pgbench;
mod place;
mod seed;
mod traffic;
mod usage;

use std::{process::ExitCode, time::Duration};

use local_dev::{local::State, profile::Profile};
use operations::shop::{
    CONSUMERS, ORDERS,
    client::Server,
    login::Login,
    verify::{self, WaitLimits, audit_until_settled},
};
use serde::Serialize;
use serde_json::json;
use telemetry::output::{align_numbers, line, note, table};

use crate::shop::{self, Shop};
use completion::{Completion, Window};
use place::{Acceptance, place_orders};
use usage::{Meter, Usage};

pub(crate) use pgbench::pgbench;
pub(crate) use place::Plan;
pub(crate) use seed::store_orders;
pub(crate) use traffic::Traffic;

/// The maximum wait for the shop to finish its orders.
pub(crate) const SETTLE_LIMITS: WaitLimits =
    WaitLimits { whole: Duration::from_secs(300), quiet: Duration::from_secs(75) };

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    profile: Profile,
    /// URL of order-service.
    #[arg(long, env = "BREW_ORDER_SERVICE", default_value = "http://127.0.0.1:50051")]
    order_service: String,
    #[command(flatten)]
    login: Login,
    /// Start a shop on the local Postgres and Kafka for this run, instead of using a running one.
    #[arg(long)]
    shop: bool,
    /// Orders per second.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rate: u32,
    /// How long to place orders, from 100ms to 1h.
    #[arg(long, default_value = "10s", value_parser = duration)]
    duration: Duration,
    /// Place mixed traffic, chosen from this seed, instead of single products that all succeed.
    ///
    /// An order then has up to three products. One order in ten is cancelled. Declined cards, sold-out products and
    /// repeated requests are each one in twenty.
    #[arg(long, value_name = "SEED")]
    mix: Option<u64>,
    /// Order only panettone, which sells out at once.
    #[arg(long, conflicts_with = "mix")]
    rush: bool,
    /// If an overloaded shop rejects an order, count it as rejected instead of retrying it. Retries would raise the
    /// request rate above --rate.
    #[arg(long)]
    no_retry: bool,
    /// Make the sandbox payment provider take this many milliseconds for each call.
    #[arg(long = "provider-delay-ms", value_name = "MS")]
    provider_delay: Option<u16>,
    /// First run pgbench in a temporary database, as a reference for the server's speed.
    #[arg(long)]
    pgbench: bool,
    /// First store this many completed orders with SQL. A million need about 6 GB of disk.
    #[arg(long, requires = "shop", value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    stored_orders: Option<u32>,
    /// Do not wait for the orders to finish, and skip `verify`.
    ///
    /// The command always behaves this way if it cannot find Postgres and Kafka. It finds them through DATABASE_URL and
    /// KAFKA_BROKERS, or after `brewctl local up`.
    #[arg(long)]
    no_verify: bool,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

fn duration(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(found) if (Duration::from_millis(100)..=Duration::from_secs(3600)).contains(&found) => Ok(found),
        Ok(_) => Err("must be between 100ms and 1h".to_owned()),
        Err(error) => Err(format!("{error}; for example 30s")),
    }
}

/// The measurements of one load run, which places orders at one rate for one duration.
#[derive(Serialize)]
pub(crate) struct Run {
    offered_per_second: u32,
    #[serde(flatten)]
    pub(crate) acceptance: Acceptance,
    pub(crate) completion: Option<Completion>,
    usage: Option<Usage>,
}

/// Places the orders, prints the measurements and verifies the shop's data. The verification is skipped with
/// `--no-verify`, and also if the addresses of Postgres and Kafka are unknown. Exits with 1 if placing an order failed
/// with an error. Otherwise exits with the code of `brewctl verify`, or with 0 if the verification was skipped.
pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let state =
        if args.shop { Some(shop::prepare(&args.profile).await?) } else { State::found(&args.profile)? };
    let pgbench_tps =
        if args.pgbench { pgbench(&State::running(&args.profile)?, args.duration).await? } else { None };
    let mut shop = None;
    if let Some(state) = state.as_ref().filter(|_| args.shop) {
        shop = Some(shop::open(state, 0).await?);
        await_consumers(state).await?;
        if let Some(count) = args.stored_orders {
            store_orders(state, count).await?;
        }
    }
    let address = shop.as_ref().map_or(&args.order_service, |shop| &shop.orders_url);
    let plan = Plan {
        rate: args.rate,
        duration: args.duration,
        traffic: match args.mix {
            Some(seed) => Traffic::Mixed { seed },
            None if args.rush => Traffic::Rush,
            None => Traffic::Plain,
        },
        retry_rejected: !args.no_retry,
        provider_delay: args.provider_delay,
    };
    let state = state.filter(|_| !args.no_verify);

    let name_server = |error| failed_server::name(error, state.as_ref());
    let server = args.login.server(address)?;
    let run = measure(plan, &server, state.as_ref(), shop.as_ref()).await.map_err(name_server)?;
    let verified = match &state {
        Some(state) => {
            let audit = audit_until_settled(&state.servers()?, SETTLE_LIMITS).await;
            Some(audit.map_err(|error| name_server(error.into()))?)
        }
        None => None,
    };

    if args.json {
        let mut figures = serde_json::to_value(&run)?;
        figures["pgbench_per_second"] = json!(pgbench_tps);
        figures["verify"] = json!(verified.as_ref().map(|(_, findings)| findings));
        line(serde_json::to_string_pretty(&figures)?);
    } else {
        show(&[("", &run)], pgbench_tps);
        match &verified {
            Some((totals, findings)) => {
                for (status, count) in &totals.orders_by_status {
                    line(format_args!("orders {status}={count}"));
                }
                line(verify::summary(findings));
            }
            None => note("not verified: --no-verify is set, or Postgres and Kafka are not configured"),
        }
    }
    if let Some(shop) = shop {
        shop.close().await?;
    }
    Ok(match verified {
        _ if run.acceptance.failed > 0 => ExitCode::FAILURE,
        Some((_, findings)) => verify::exit_code(&findings),
        None => ExitCode::SUCCESS,
    })
}

/// Waits up to 20 s until the shop's consumer groups are stable. They rebalance for some seconds after the shop starts,
/// and that time must not count as order latency.
async fn await_consumers(state: &State) -> anyhow::Result<()> {
    // Require several stable results in a row, because a group is briefly stable between the rounds of a cooperative
    // rebalance.
    const STABLE_POLLS: u32 = 3;
    let client = messaging::group::Group::new(&state.kafka_options()?, "brew-load")?;
    let stable = async {
        for (_, group) in CONSUMERS {
            let mut polls = 0;
            while polls < STABLE_POLLS {
                // If the query fails, skip the rest of the wait. It always fails on the embedded broker, which cannot
                // describe consumer groups.
                let Ok(is_stable) = client.is_stable(group).await else { return };
                polls = if is_stable { polls + 1 } else { 0 };
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    };
    if tokio::time::timeout(Duration::from_secs(20), stable).await.is_err() {
        note("the consumer groups are still rebalancing");
    }
    Ok(())
}

/// Places the orders of `plan` and measures how fast they are accepted. If `state` provides the shop's servers, this
/// function also waits for the orders to finish. It then reports their completion times and the shop's resource use.
pub(crate) async fn measure(
    plan: Plan,
    server: &Server,
    state: Option<&State>,
    shop: Option<&Shop>,
) -> anyhow::Result<Run> {
    let Some(state) = state else {
        let acceptance = place_orders(plan, server).await?;
        return Ok(Run { offered_per_second: plan.rate, acceptance, completion: None, usage: None });
    };
    let window = Window::open(state.open(ORDERS).await?).await?;
    let meter = if cfg!(target_os = "linux") { Some(Meter::start(state, shop).await?) } else { None };
    let acceptance = place_orders(plan, server).await?;
    note("waiting for the orders to finish ...");
    window.await_final(SETTLE_LIMITS).await?;
    let usage = match meter {
        Some(meter) => Some(meter.stop(acceptance.accepted).await?),
        None => None,
    };
    Ok(Run { offered_per_second: plan.rate, acceptance, completion: window.completion().await?, usage })
}

/// Prints a table with one column for each run.
pub(crate) fn show(runs: &[(&str, &Run)], pgbench_tps: Option<f64>) {
    let mut table = table();
    if runs.len() > 1 {
        table.set_header([""].into_iter().chain(runs.iter().map(|(name, _)| *name)));
    }
    let mut row = |label: &str, decimals: usize, figure: &dyn Fn(&Run) -> Option<f64>| {
        if runs.iter().any(|(_, run)| figure(run).is_some()) {
            let cells = runs
                .iter()
                .map(|(_, run)| figure(run).map_or("-".to_owned(), |value| format!("{value:.decimals$}")));
            table.add_row([label.to_owned()].into_iter().chain(cells));
        }
    };
    row("offered per second", 0, &|run| Some(run.offered_per_second.into()));
    row("accepted per second", 1, &|run| Some(run.acceptance.per_second));
    row("completed per second", 1, &|run| Some(run.completion?.per_second));
    row("pgbench transactions per second", 0, &|_| pgbench_tps);
    row("completed per 100 pgbench transactions", 1, &|run| {
        Some(100.0 * run.completion?.per_second / pgbench_tps?)
    });
    row("accepted", 0, &|run| Some(run.acceptance.accepted as f64));
    row("completed", 0, &|run| Some(run.completion?.completed as f64));
    row("rejected", 0, &|run| Some(run.acceptance.rejected as f64));
    row("retries", 0, &|run| Some(run.acceptance.retries as f64));
    row("failed", 0, &|run| Some(run.acceptance.failed as f64));
    row("PlaceOrder p50, ms", 1, &|run| Some(run.acceptance.p50_ms));
    row("PlaceOrder p99, ms", 1, &|run| Some(run.acceptance.p99_ms));
    row("placed to completed p50, ms", 0, &|run| Some(run.completion?.p50_ms));
    row("placed to completed p90, ms", 0, &|run| Some(run.completion?.p90_ms));
    row("placed to completed p99, ms", 0, &|run| Some(run.completion?.p99_ms));
    row("placed to completed max, ms", 0, &|run| Some(run.completion?.max_ms));
    row("SQL statements per order", 1, &|run| run.usage.as_ref()?.statements_per_order);
    if let Some(usage) = runs.iter().find_map(|(_, run)| run.usage.as_ref()) {
        for name in usage.cpu_ms_per_order.keys() {
            row(&format!("CPU ms per order, {name}"), 2, &|run| {
                run.usage.as_ref()?.cpu_ms_per_order.get(name).copied()
            });
        }
        for name in usage.peak_memory_mb.keys() {
            row(&format!("peak MB, {name}"), 0, &|run| run.usage.as_ref()?.peak_memory_mb.get(name).copied());
        }
    }
    align_numbers(&mut table);
    line(table);
    if let Some(why) = runs.iter().find_map(|(_, run)| run.acceptance.first_failure.as_ref()) {
        line(format_args!("first failure: {why}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A duration must have a unit, and must not exceed one hour.
    #[test]
    fn duration_option_rejects_invalid_values() {
        assert_eq!(duration("30s"), Ok(Duration::from_secs(30)));
        assert!(duration("30").unwrap_err().contains("30s"));
        assert!(duration("3h").is_err());
    }
}
