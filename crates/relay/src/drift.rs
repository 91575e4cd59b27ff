//! Reports changes to an outbox's schema or bridges that can stop or misdirect events, and a connector's gaps. They do
//! not affect readiness, because the relay may still be publishing, and a restart would repair nothing.

use std::{convert::Infallible, time::Duration};

use opentelemetry::KeyValue;
use outbox::{
    connector,
    drift::{Drift, drift, drift_interval},
};
use telemetry::{catalogue, metrics};
use tokio_postgres::Client;

use crate::Setup;

#[derive(Default)]
pub(crate) struct Found {
    drift: Vec<Drift>,
    gaps: usize,
}

/// Checks for drift periodically. Logs each problem when it appears, and keeps the gauges up to date.
pub(crate) async fn watch(setup: &Setup) -> Infallible {
    let source = &setup.source.name;
    let mut known = Vec::new();
    loop {
        tokio::time::sleep(setup.round_wait(Duration::ZERO)).await;
        match Box::pin(setup.with_client(async |client| problems(setup, client).await)).await {
            Ok(found) => {
                for problem in found.drift.iter().filter(|problem| !known.contains(*problem)) {
                    tracing::error!(source, fix = problem.fix, "schema drift: {problem}");
                }
                record(setup, &found);
                known = found.drift;
            }
            Err(error) => {
                tracing::warn!(source, error = telemetry::chain(&error), "failed to check for schema drift")
            }
        }
        tokio::time::sleep(drift_interval(setup.database.outboxes())).await;
    }
}

async fn problems(setup: &Setup, client: &Client) -> Result<Found, outbox::Error> {
    let mut found = Found { drift: drift(client).await?, gaps: 0 };
    if setup.connector.is_some() {
        found.gaps = connector::status(client).await?.map_or(0, |stream| stream.gaps.len());
    }

    found.drift.retain(|drift| !drift.is_harmless);
    Ok(found)
}

pub(crate) fn record(setup: &Setup, found: &Found) {
    let label = [KeyValue::new("source", setup.source.name.clone())];
    if setup.connector.is_some() {
        metrics::gauge(&catalogue::OUTBOX_GAPS).record(found.gaps as f64, &label);
    }
    // Gaps count as drift too, as the manual states. The alert rules subtract them again.
    metrics::gauge(&catalogue::OUTBOX_DRIFT).record((found.drift.len() + found.gaps) as f64, &label);
}
