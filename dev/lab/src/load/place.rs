//! Places orders in an open loop: each order is due at a fixed time, however long earlier orders take. An order's
//! latency is measured from the time at which it was due.

use std::time::Duration;

use anyhow::Context;
use backon::{ConstantBuilder, ExponentialBuilder, Retryable};
use hdrhistogram::Histogram;
use indicatif::{ProgressBar, ProgressStyle};
use operations::shop::client::{Orders, Server};
use proto::order::v1::{CancelOrderRequest, PlaceOrderRequest};
use serde::Serialize;
use tokio::{task::JoinSet, time::Instant};
use tonic::{Code, Status};

use super::traffic::{Traffic, Visit};

/// The maximum number of orders that await a response at once. At this limit, the next order waits until a response
/// arrives.
const MAX_IN_FLIGHT: usize = 1000;
/// The time limit for placing one order, including its retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LAST_PAUSE: Duration = Duration::from_secs(1);
/// A load balancer still routes some connections to a replica that has just crashed.
const CONNECT_RETRIES: ConstantBuilder =
    ConstantBuilder::new().with_delay(Duration::from_millis(250)).with_max_times(8);

#[derive(Clone, Copy)]
pub(crate) struct Plan {
    /// Orders per second.
    pub(crate) rate: u32,
    pub(crate) duration: Duration,
    pub(crate) traffic: Traffic,
    /// Whether to retry an order that an overloaded shop rejects with `RESOURCE_EXHAUSTED`.
    pub(crate) retry_rejected: bool,
    /// The payment provider's delay per call, in milliseconds.
    pub(crate) provider_delay: Option<u16>,
}

/// The results of the `PlaceOrder` calls. The rate and the latencies cover only accepted orders.
#[derive(Default, Serialize)]
pub(crate) struct Acceptance {
    pub(crate) accepted: u64,
    pub(crate) rejected: u64,
    #[serde(rename = "turned_away")]
    pub(crate) retries: u64,
    pub(crate) failed: u64,
    pub(crate) first_failure: Option<String>,
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    p90_ms: f64,
    pub(crate) p99_ms: f64,
    max_ms: f64,
}

enum Outcome {
    Accepted { order_id: String, latency: Duration, retries: u64 },
    Rejected,
    Failed(String),
}

pub(super) async fn place_orders(plan: Plan, server: &Server) -> anyhow::Result<Acceptance> {
    let connect = || server.orders();
    let client = connect.retry(CONNECT_RETRIES).await.with_context(|| {
        format!("cannot connect to order-service at {server}; set --order-service or use --shop")
    })?;
    let count = (f64::from(plan.rate) * plan.duration.as_secs_f64()).round().max(1.0) as u64;
    let bar = ProgressBar::new(count);
    bar.set_style(ProgressStyle::with_template("{bar:40} {pos}/{len} orders, {eta} left")?);

    let (mut seen, mut latency_us) = (Acceptance::default(), Histogram::<u64>::new(3)?);
    let mut record = |outcome| {
        bar.inc(1);
        match outcome {
            Outcome::Accepted { latency, retries, .. } => {
                latency_us += latency.as_micros() as u64;
                seen.retries += retries;
            }
            Outcome::Rejected => seen.rejected += 1,
            Outcome::Failed(why) => {
                seen.failed += 1;
                seen.first_failure.get_or_insert_with(|| format!("order-service at {server}: {why}"));
            }
        }
    };
    let (mut calls, began) = (JoinSet::new(), Instant::now());
    for number in 0..count {
        let due = began + Duration::from_secs_f64(number as f64 / f64::from(plan.rate));
        tokio::time::sleep_until(due).await;
        calls.spawn(visit(client.clone(), plan, number, due));
        while let Some(done) =
            if calls.len() >= MAX_IN_FLIGHT { calls.join_next().await } else { calls.try_join_next() }
        {
            record(done?);
        }
    }
    while let Some(done) = calls.join_next().await {
        record(done?);
    }
    bar.finish_and_clear();
    let [p50_ms, p90_ms, p99_ms, max_ms] =
        [0.5, 0.9, 0.99, 1.0].map(|at| latency_us.value_at_quantile(at) as f64 / 1000.0);
    let accepted = latency_us.len();
    Ok(Acceptance {
        accepted,
        per_second: accepted as f64 / began.elapsed().as_secs_f64(),
        p50_ms,
        p90_ms,
        p99_ms,
        max_ms,
        ..seen
    })
}

/// Plays one customer, and returns the outcome of their order.
async fn visit(mut client: Orders, plan: Plan, number: u64, due: Instant) -> Outcome {
    let token = plan.provider_delay.map_or("tok_good".to_owned(), |ms| format!("tok_delay_{ms}"));
    let Visit { request, repeats, cancel_after } = plan.traffic.visit(number, &token);
    let outcome = place(client.clone(), plan, &request, due).await;
    let Outcome::Accepted { order_id, .. } = &outcome else { return outcome };

    // A repeat can be rejected like any other request, but it must never place a second order.
    if repeats
        && let Outcome::Accepted { order_id: second, .. } = place(client.clone(), plan, &request, due).await
        && second != *order_id
    {
        return Outcome::Failed(format!("repeating the request of {order_id} placed {second}"));
    }

    if let Some(delay) = cancel_after {
        tokio::time::sleep(delay).await;
        let cancel = client.cancel_order(CancelOrderRequest { order_id: order_id.clone() });
        let _too_late_or_lost = tokio::time::timeout(CALL_TIMEOUT, cancel).await;
    }
    outcome
}

/// Places one order and returns the outcome. Retries keep the idempotency key, like a real client.
async fn place(client: Orders, plan: Plan, request: &PlaceOrderRequest, due: Instant) -> Outcome {
    let (mut retries, mut last) = (0, String::new());
    let describe = |status: &Status| format!("{} ({:?})", status.message(), status.code());
    let try_once = || {
        let (mut client, request) = (client.clone(), request.clone());
        async move {
            match client.place_order(request.clone()).await {
                Err(status) if never_reached_the_service(&status) => client.place_order(request).await,
                answer => answer,
            }
        }
    };
    let pauses = ExponentialBuilder::default()
        .with_min_delay(FIRST_PAUSE)
        .with_max_delay(LAST_PAUSE)
        .with_jitter()
        .without_max_times();
    let placing = try_once
        .retry(pauses)
        .when(|status| match status.code() {
            Code::ResourceExhausted => plan.retry_rejected,
            // The gRPC code `Cancelled` means here that the connection broke, or that the attempt timed out.
            code => matches!(code, Code::Unavailable | Code::Unknown | Code::Cancelled),
        })
        .adjust(|status, pause| retry_hint(status).or(pause))
        .notify(|status, _| {
            retries += 1;
            last = describe(status);
        });
    match tokio::time::timeout(CALL_TIMEOUT, placing).await {
        Ok(Ok(placed)) => {
            let order_id = placed.into_inner().order.unwrap_or_default().order_id;
            Outcome::Accepted { order_id, latency: due.elapsed(), retries }
        }
        Ok(Err(status)) if status.code() == Code::ResourceExhausted => Outcome::Rejected,
        Ok(Err(status)) => Outcome::Failed(describe(&status)),
        Err(_) if last.is_empty() => Outcome::Failed(format!("no response within {CALL_TIMEOUT:?}")),
        Err(_) => Outcome::Failed(format!("not accepted within {CALL_TIMEOUT:?}: {last}")),
    }
}

fn retry_hint(status: &Status) -> Option<Duration> {
    status.metadata().get("grpc-retry-pushback-ms")?.to_str().ok()?.parse().ok().map(Duration::from_millis)
}

/// Whether a request failed before the server processed it, so that it can be sent again at once.
///
/// When a server shuts down, it sends an HTTP/2 GOAWAY frame, and ignores any request that has not reached it yet. The
/// official gRPC clients resend such a request once without reporting an error ("transparent retries" in gRFC A6). With
/// tonic, the caller has to resend it.
fn never_reached_the_service(status: &Status) -> bool {
    std::iter::successors(std::error::Error::source(status), |error| error.source()).any(|error| {
        let is_goaway =
            |error: &h2::Error| error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR);
        error.downcast_ref().is_some_and(hyper::Error::is_canceled)
            || error.downcast_ref().is_some_and(is_goaway)
    })
}
