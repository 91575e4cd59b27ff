//! Measures the cost of the outbox row in the transaction that places an order.
//!
//! The benchmark compares two variants, with and without the outbox row. It calls order-service's `place_order` use
//! case directly, one order at a time, because the overhead of gRPC would hide the difference.
//!
//! The use case always appends its event, so the variant without the row has to be simulated. A trigger discards the
//! row, which keeps it out of the WAL and the commit. The insert statement still runs, so its duration is subtracted
//! from the measured time.

use std::time::{Duration, Instant};

use anyhow::Context;
use events::topic;
use hdrhistogram::Histogram;
use order_service::{app::place_order, domain::NewOrder};
use sea_orm::DatabaseConnection;
use serde::Serialize;
use telemetry::output::note;
use tokio::sync::watch;

use super::{
    args::Args,
    drain::vacuum_and_checkpoint,
    environment::{Environment, Part},
    latency::Quantiles,
    meter::{wait_for_quiet, wal_position},
};
use crate::{sample_orders::order_request, service_process::run_once};

/// The variants with and without the outbox row alternate after this many orders, so that other load on the machine
/// affects them equally.
const ORDERS_PER_ROUND: u64 = 20;

/// The number of orders per variant is `--events` divided by 100, clamped to this range.
const ORDERS: std::ops::RangeInclusive<u64> = 100..=2000;

/// The topic whose rows [`DISCARD_TRIGGER`] discards.
const DISCARDED_TOPIC: &str = "discarded";

const DISCARD_TRIGGER: &str = "
    create function discard_row() returns trigger language plpgsql as 'begin return null; end';
    create trigger discard_row before insert on outbox
       for each row when (new.topic = 'discarded') execute function discard_row()";

/// The duration and the WAL bytes per order, measured either with or without the outbox row.
#[derive(Debug, Serialize)]
pub(crate) struct Variant {
    pub(crate) times: Quantiles,
    pub(crate) wal_bytes: f64,
}

#[derive(Debug, Serialize)]
pub(crate) struct Cost {
    pub(crate) orders: u64,
    pub(crate) with: Variant,
    pub(crate) without: Variant,
}

impl Cost {
    /// The percentage by which the outbox row increases the median duration.
    pub(crate) fn percent(&self) -> f64 {
        (self.with.times.p50_ms / self.without.times.p50_ms - 1.0) * 100.0
    }
}

pub(crate) async fn measure(env: &Environment, args: &Args) -> anyhow::Result<Cost> {
    let client = env.create_database(Part::PlaceOrder).await?;
    let url = env.url(Part::PlaceOrder)?;
    run_once("order-service", &["migrate"], ("BREW__DATABASE__URL", url.clone())).await?;
    client.batch_execute(DISCARD_TRIGGER).await?;
    // Use two connections, although orders are placed one at a time. The pool pings a connection after each use, and
    // the next order can take the other connection instead of waiting for that ping.
    let options = database::Options { url: url.into(), max_connections: 2, acquire_timeout_ms: 10_000 };
    let mut db = database::connect_for_lookups(&options).await?;
    let (sender, last_append) = watch::channel(None);
    db.set_metric_callback(move |info| {
        if info.statement.sql.contains("insert into outbox") {
            sender.send_replace(Some(info.elapsed));
        }
    });
    let round = async |topic: &str, totals: &mut Totals| {
        let before = wal_position(&client).await?;
        for _ in 0..ORDERS_PER_ROUND {
            let mut took = place(&db, topic).await?;
            if topic == DISCARDED_TOPIC {
                let append: Option<Duration> = *last_append.borrow();
                took = took.saturating_sub(append.context("the outbox insert was not timed")?);
            }
            totals.duration_us.record(u64::try_from(took.as_micros())?)?;
        }
        totals.wal_bytes += wal_position(&client).await? - before;
        anyhow::Ok(())
    };

    // An unmeasured round of each variant warms the caches.
    for topic in [topic::ORDERS, DISCARDED_TOPIC] {
        round(topic, &mut Totals::new()?).await?;
    }
    vacuum_and_checkpoint(&client).await?;
    wait_for_quiet(env, args.quiet_wait).await?;
    let (mut with, mut without) = (Totals::new()?, Totals::new()?);
    let orders = (args.events / 100).clamp(*ORDERS.start(), *ORDERS.end());
    for _ in 0..orders.div_ceil(ORDERS_PER_ROUND) {
        round(topic::ORDERS, &mut with).await?;
        round(DISCARDED_TOPIC, &mut without).await?;
    }
    db.close().await?;
    let cost = Cost { orders: with.duration_us.len(), with: with.per_order(), without: without.per_order() };
    note(format_args!("  PlaceOrder: {:+.1} % with the outbox row", cost.percent()));
    Ok(cost)
}

/// The measurements collected so far, either with or without the outbox row.
struct Totals {
    duration_us: Histogram<u64>,
    wal_bytes: i64,
}

impl Totals {
    fn new() -> anyhow::Result<Self> {
        Ok(Self { duration_us: Histogram::new(3)?, wal_bytes: 0 })
    }

    fn per_order(&self) -> Variant {
        let wal_bytes = self.wal_bytes as f64 / self.duration_us.len().max(1) as f64;
        Variant { times: Quantiles::of(&self.duration_us), wal_bytes }
    }
}

/// Places an order for two items, and returns how long the `place_order` use case took.
async fn place(db: &DatabaseConnection, topic: &str) -> anyhow::Result<Duration> {
    let request = order_request("a customer of the bench", &[("latte", 1), ("mocha", 1)], "tok_good");
    let order = NewOrder::try_from(request)?;
    let began = Instant::now();
    place_order(db, topic, Duration::from_secs(60), order).await?;
    Ok(began.elapsed())
}
