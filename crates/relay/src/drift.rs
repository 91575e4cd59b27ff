//! Reports changes to an outbox's schema or bridges that can stop or misdirect events. They do not affect readiness,
//! because the relay may still be publishing, and a restart would repair nothing.

use std::{convert::Infallible, time::Duration};

use opentelemetry::KeyValue;
use outbox::internal::{Drift, drift, drift_interval};
use telemetry::{catalogue, metrics};

use crate::Config;

/// Checks for drift periodically. Logs each problem when it appears, and keeps the gauge up to date.
pub(crate) async fn watch(setup: &Config) -> Infallible {
    let source = &setup.source.name;
    let mut known = Vec::new();
    loop {
        tokio::time::sleep(setup.round_wait(Duration::ZERO)).await;
        match problems(setup).await {
            Ok(found) => {
                for problem in found.iter().filter(|problem| !known.contains(*problem)) {
                    tracing::error!(source, fix = problem.fix, "schema drift: {problem}");
                }
                record(setup, found.len());
                known = found;
            }
            Err(error) => {
                tracing::warn!(source, error = telemetry::chain(&error), "failed to check for schema drift")
            }
        }
        tokio::time::sleep(drift_interval(setup.database.outboxes())).await;
    }
}

async fn problems(setup: &Config) -> Result<Vec<Drift>, outbox::Error> {
    let borrowed = setup.database.checks.client(&setup.options.direct_session(&setup.source)).await?;
    let mut found = drift(&borrowed.client).await?;
    borrowed.give_back();
    found.retain(|drift| !drift.is_harmless);
    Ok(found)
}

pub(crate) fn record(setup: &Config, problems: usize) {
    let label = [KeyValue::new("source", setup.source.name.clone())];
    metrics::gauge(&catalogue::OUTBOX_DRIFT).record(problems as f64, &label);
}
