//! Measures how many events inventory-service applies per second. For each event, the service writes the inbox row, the
//! reservation, the stock change and the reply event in one transaction.

use std::time::Instant;

use events::OrderId;
use messaging::producer::Producer;
use nix::sys::signal::Signal;
use serde::Serialize;
use telemetry::output::note;
use tokio_postgres::Client;

use super::{
    args::Args,
    baselines::{OwnedRecord, send},
    correctness::{Check, Checked},
    drain::{POLL_INTERVAL, STALL_TIMEOUT, vacuum_and_checkpoint},
    environment::{Environment, Part, TIMEOUT},
    meter::{Measurement, Meter, wait_for_quiet},
};
use crate::{
    sample_orders::{MENU, order_created},
    service_process::{ServiceProcess, run_once},
};

/// The number of events per round is `--events` divided by this number. A consumer is slower than a publisher, so fewer
/// events are enough to measure its rate.
const EVENTS_DIVISOR: u64 = 4;

/// inventory-service's throughput in each round of the consumer benchmark, and its peak memory.
#[derive(Debug, Serialize)]
pub(crate) struct Consumed {
    pub(crate) rounds: Vec<Measurement>,
    pub(crate) resident_mb: f64,
}

/// Measures the throughput of inventory-service. Each round suspends the service, fills its topic with orders of one
/// item each, then resumes the service and times how long it takes to apply them.
pub(crate) async fn measure(env: &Environment, args: &Args) -> anyhow::Result<Checked<Consumed>> {
    let client = env.create_database(Part::Consumer).await?;
    let url = env.url(Part::Consumer)?;
    run_once("inventory-service", &["migrate"], ("BREW__DATABASE__URL", url.clone())).await?;
    let (kafka, topic) = (env.kafka()?, env.create_topic(Part::Consumer).await?);
    let mut producer = Producer::connect(&kafka, "brew-bench", TIMEOUT).await?;
    let mut consumer = ServiceProcess::start(
        "inventory-service",
        &[
            ("BREW__DATABASE__URL", url),
            ("BREW__GRPC__ADDRESS", "127.0.0.1:0".to_owned()),
            ("BREW__KAFKA__BROKERS", kafka.brokers),
            ("BREW__CONSUMER__TOPICS", topic.clone()),
            ("BREW__CONSUMER__GROUP", topic.clone()),
            // Use a separate topic for the service's reply events. The service reads that topic to recover rows that
            // were lost in a database restore. If it used the shop's topic, it would copy the shop's reservations into
            // the benchmark's database.
            ("BREW__TOPICS__INVENTORY", format!("{topic}-replies")),
        ],
    )?;
    let events = (args.events / EVENTS_DIVISOR).max(1);
    let mut written = events.div_ceil(EVENTS_DIVISOR);
    send(&mut producer, &topic, &build_records(1, written)?).await?;
    wait_until_applied(&client, written, &mut consumer).await?;

    let mut rounds = Vec::new();
    for _ in 0..args.repeats {
        let records = build_records(written + 1, events)?;
        vacuum_and_checkpoint(&client).await?;
        wait_for_quiet(env, args.quiet_wait).await?;
        // Suspend the consumer as briefly as possible, because Kafka reassigns the partitions of a consumer that stops
        // sending heartbeats.
        consumer.signal(Signal::SIGSTOP)?;
        send(&mut producer, &topic, &records).await?;
        written += events;
        let meter = Meter::start(env, Some(consumer.pid()?), &client).await?;
        consumer.signal(Signal::SIGCONT)?;
        let seconds = wait_until_applied(&client, written, &mut consumer).await?;
        let span = meter.stop(events, seconds, &client).await?;
        note(format_args!("  consumer: {:.0} events/s", span.rate()));
        rounds.push(span);
    }
    producer.retire().await;
    let resident_mb = consumer.stop_with_peak_mb().await?;
    Ok(Checked::new(check(&client, written).await?, Consumed { rounds, resident_mb }))
}

fn build_records(first: u64, events: u64) -> anyhow::Result<Vec<OwnedRecord>> {
    (first..first + events)
        .map(|number| {
            let order_id = OrderId(i64::try_from(number)?);
            let sku = MENU[usize::try_from(number)? % MENU.len()];
            let event = order_created(order_id, sku, 300);
            let payload = serde_json::to_string(&event)?;
            Ok(OwnedRecord::new(number, order_id.to_string(), event.event_type(), payload))
        })
        .collect()
}

/// Waits until `events` events have been applied in total, or progress stops. Returns the elapsed seconds.
async fn wait_until_applied(
    client: &Client,
    events: u64,
    consumer: &mut ServiceProcess,
) -> anyhow::Result<f64> {
    let (began, mut progress_at, mut last) = (Instant::now(), Instant::now(), 0);
    let events = i64::try_from(events)?;
    // Each applied event appends one reply to the service's outbox, so the outbox's id sequence counts the applied
    // events. Reading the sequence is cheaper than counting rows. However, the sequence also counts the replies of a
    // batch that has not committed yet. Once the sequence has reached `events`, count the committed inbox rows instead.
    let replies = "select case when is_called then last_value else 0 end from outbox_id_seq";
    let applied = "select count(*) from processed_outbox_ids";
    while last < events && progress_at.elapsed() < STALL_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        consumer.ensure_running()?;
        let mut now: i64 = client.query_one(replies, &[]).await?.try_get(0)?;
        if now >= events {
            now = client.query_one(applied, &[]).await?.try_get(0)?;
        }
        if now != last {
            (last, progress_at) = (now, Instant::now());
        }
    }
    Ok(began.elapsed().as_secs_f64())
}

/// Checks that each event was applied once, reserved one unit of stock and caused one reply event.
async fn check(client: &Client, events: u64) -> anyhow::Result<Check> {
    let sql = "
        select (select count(*) from processed_outbox_ids) as applied,
               (select count(*) from reservations where status = 'reserved') as reserved,
               (select coalesce(sum(opening - available), 0)::bigint from stock) as taken,
               (select count(*) from outbox) as replies";
    let row = client.query_one(sql, &[]).await?;
    let count = |column: &str| anyhow::Ok(u64::try_from(row.try_get::<_, i64>(column)?)?);
    let (applied, reserved, taken, replies) =
        (count("applied")?, count("reserved")?, count("taken")?, count("replies")?);
    let mut check = Check {
        events,
        lost: events.saturating_sub(applied),
        duplicates: replies.max(taken).saturating_sub(events),
        ..Check::default()
    };
    check.expect_zero(events.saturating_sub(reserved), "not reserved");
    check.expect_zero(events.saturating_sub(replies.min(taken)), "without a reply event or a stock change");
    Ok(check)
}
