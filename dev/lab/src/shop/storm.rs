//! `brewctl storm`: a stress test that places many orders. Meanwhile, it kills services and makes the payment provider
//! fail. At the end, it runs the checks of `brewctl verify`. A random seed determines which service is killed when. The
//! seed is printed, so that the same schedule can be repeated.

use std::{collections::BTreeMap, process::ExitCode, time::Duration};

use anyhow::Context;
use backon::{ConstantBuilder, Retryable};
use futures::StreamExt;
use local_dev::{local::State, profile::Profile};
use operations::shop::{
    ORDERS,
    client::Server,
    verify::{self, WaitLimits, audit_until_settled},
};
use proto::inventory::v1::RestockRequest;
use telemetry::output::{line, note};

use super::{
    customers::Customers,
    services::{Shop, open, prepare},
    steady::{self, Steady},
};

/// The number of orders being placed at once.
const CUSTOMERS: usize = 50;
/// The time limit for placing one order, including retries.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum wait for the shop to finish all orders.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(240);

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    profile: Profile,
    /// Number of orders to place.
    #[arg(long, default_value_t = 500)]
    orders: u64,
    /// Number of times to kill (SIGKILL) and restart a service.
    #[arg(long, default_value_t = 0)]
    kills: u32,
    /// Percentage of payment provider calls that get a simulated fault.
    #[arg(long, default_value_t = 0)]
    misbehave: u64,
    /// Percentage of orders to cancel right after they are placed.
    #[arg(long, default_value_t = 0)]
    cancel: u64,
    /// Pause order-service's outbox until all orders are placed, to simulate a publisher outage.
    #[arg(long)]
    backlog: bool,
    /// Order one unit of this SKU in every order. By default, SKUs are chosen at random.
    #[arg(long)]
    sku: Option<String>,
    /// Add this many units of --sku to the stock first.
    #[arg(long, requires = "sku")]
    restock: Option<i32>,
    /// Stop waiting and report the result after this much time without progress.
    #[arg(long, default_value = "60s", value_parser = humantime::parse_duration)]
    quiet: Duration,
    /// Seed for the kill schedule, the SKUs and the cancellations. Random by default.
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    steady: Steady,
}

/// Runs `brewctl storm`. It verifies the shop at the end and exits as `brewctl verify` does: with 0 if all invariants
/// hold, 1 if one is broken, and 2 if some could not be checked. With `--order-service`, it only places orders.
pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..));
    let customers = |server, retry_for| Customers {
        server,
        seed,
        sku: args.sku.as_deref(),
        cancel_percent: args.cancel,
        retry_for,
    };
    if let Some(url) = &args.steady.order_service {
        return steady::run(&args.steady, &customers(args.steady.login.server(url)?, steady::RETRY_FOR))
            .await;
    }
    let state = prepare(&args.profile).await?;
    line(format_args!(
        "seed={seed} orders={} kills={} misbehave={} cancel={}",
        args.orders, args.kills, args.misbehave, args.cancel
    ));
    let mut shop = open(&state, args.misbehave).await?;
    if let (Some(sku), Some(quantity)) = (&args.sku, args.restock) {
        restock(&shop.inventory_url, sku, quantity).await?;
    }
    if args.backlog {
        pause_orders_outbox(&state, true).await?;
    }
    let customers = customers(Server::at(&shop.orders_url)?, ACCEPT_TIMEOUT);
    let (accepted, killed) =
        tokio::join!(place_all(&customers, args.orders), kill_some(&mut shop, args.kills, seed));
    let (accepted, killed) = (accepted?, killed?);
    line(format_args!("accepted={accepted}"));
    if args.backlog {
        pause_orders_outbox(&state, false).await?;
    }
    for (name, count) in killed {
        line(format_args!("killed {name}={count}"));
    }
    let (totals, findings) =
        audit_until_settled(&state.servers()?, WaitLimits { whole: SETTLE_TIMEOUT, quiet: args.quiet })
            .await?;
    for (status, count) in &totals.orders_by_status {
        line(format_args!("orders {status}={count}"));
    }
    line(verify::summary(&findings));
    shop.close().await?;
    Ok(verify::exit_code(&findings))
}

async fn pause_orders_outbox(state: &State, paused: bool) -> anyhow::Result<()> {
    let mut orders = state.open(ORDERS).await?;
    let decider = database::Decider { who: "brew storm", why: "a backlog" };
    outbox::admin::pause(&mut orders, paused, decider).await?;
    Ok(())
}

/// Adds `quantity` units of `sku` to the stock. Retries with the same idempotency key for up to 20 s, because
/// inventory-service may still be starting.
async fn restock(url: &str, sku: &str, quantity: i32) -> anyhow::Result<()> {
    let server = Server::at(url)?;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    let idempotency_key = uuid::Uuid::new_v4().to_string();
    let request = RestockRequest { sku: sku.to_owned(), quantity, idempotency_key };
    let send = || async { anyhow::Ok(server.inventory().await?.restock(request.clone()).await?) };
    let pauses = ConstantBuilder::new().with_delay(Duration::from_millis(50)).without_max_times();
    send.retry(pauses)
        .when(|_| tokio::time::Instant::now() <= deadline)
        .await
        .context("failed to restock")?;
    Ok(())
}

async fn place_all(customers: &Customers<'_>, orders: u64) -> anyhow::Result<u64> {
    let mut accepted = 0;
    let mut placing =
        futures::stream::iter(0..orders).map(|number| customers.order(number)).buffer_unordered(CUSTOMERS);
    while let Some(placed) = placing.next().await {
        placed?;
        accepted += 1;
        if accepted % 100 == 0 {
            note(format_args!("  {accepted} orders accepted"));
        }
    }
    Ok(accepted)
}

/// Kills and restarts one process at a time, on the schedule that `seed` determines. No process is killed a second time
/// before every process has been killed once. Returns the number of kills per service.
async fn kill_some(shop: &mut Shop, kills: u32, seed: u64) -> anyhow::Result<BTreeMap<&'static str, u32>> {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut killed = BTreeMap::new();
    let mut remaining: Vec<usize> = Vec::new();
    for _ in 0..kills {
        tokio::time::sleep(Duration::from_millis(random.u64(200..1000))).await;
        if remaining.is_empty() {
            remaining = (0..shop.len()).collect();
            random.shuffle(&mut remaining);
        }
        let Some(number) = remaining.pop() else { break };
        let name = shop.kill(number).await?;
        note(format_args!("  killed {name}"));
        tokio::time::sleep(Duration::from_millis(random.u64(0..500))).await;
        shop.restart(number)?;
        *killed.entry(name).or_default() += 1;
    }
    Ok(killed)
}
