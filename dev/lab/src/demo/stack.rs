//! Runs the demo against a shop that is already running, for example in Compose or Kubernetes.

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use local_dev::{local::State, profile::Profile};
use operations::shop::{client::Server, verify};
use telemetry::output::{line, note};

use super::{
    saga,
    step_log::{StepLog, conclude, show},
};
use crate::{shop::WatchedOrder, trace};

/// The maximum wait for an order's spans. Services export spans every 5 s.
const SPANS_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn run(order_service: &Server) -> anyhow::Result<ExitCode> {
    let began = Instant::now();
    let state = State::found(&Profile::named("lab"))?;
    let jaeger = trace::Jaeger::from_environment();
    let mut log = StepLog::default();
    note(format_args!("  placing orders at {order_service}"));
    let orders = saga::place_all(order_service).await?;
    saga::check_outcomes(&orders, &mut log);
    if let (Some(jaeger), Some(ordered)) = (&jaeger, orders.first()) {
        trace_one(jaeger, ordered, began, &mut log).await?;
    }
    let findings = match &state {
        Some(state) => saga::check_all(state, &mut log).await?,
        None => Vec::new(),
    };

    show(&log, &[format!("stack     {order_service}")]);
    if state.is_some() {
        line(verify::summary(&findings));
    } else {
        note("not verified: DATABASE_URL and KAFKA_BROKERS are not set");
    }
    links(jaeger.as_ref(), &orders);
    Ok(conclude(&log, "every order finished", began))
}

/// Prints one order's trace and checks that it is complete.
async fn trace_one(
    jaeger: &trace::Jaeger,
    ordered: &WatchedOrder,
    began: Instant,
    log: &mut StepLog,
) -> anyhow::Result<()> {
    note(format_args!("  brewctl trace {} --check", ordered.order_id));
    let passed = trace::show_checked(&ordered.order_id, jaeger, SPANS_TIMEOUT, began.elapsed()).await?;
    let actual = if passed { "one trace, one root" } else { "missing or malformed trace" };
    let action = format!("check the trace of {}", ordered.order_id);
    log.check(action, actual, &"one trace, one root", "the trace covers every service and event");
    Ok(())
}

fn links(jaeger: Option<&trace::Jaeger>, orders: &[WatchedOrder]) {
    let Some(jaeger) = jaeger else { return };
    for (ordered, trace_id) in orders.iter().filter_map(|one| Some((one, one.trace_id.as_ref()?))) {
        line(format_args!("{:<12} {}", ordered.order_id, jaeger.link(trace_id)));
    }
}
