//! Publishes every outbox whose schema matches a pattern, such as `?schema=tenant_*`. Such an outbox is a **tenant**.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    time::Duration,
};

use futures::{StreamExt, stream};
use outbox::shared::{Schemas, matching_schemas};
use tokio::{task::JoinSet, time::MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::{Error, Mode, Report, Setup, driver, gauges, report::add_reports};

/// How often the schemas are listed.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until `shutdown` is cancelled. Starts a relay when a tenant appears, and stops that relay when the tenant is
/// removed. In [`Mode::UntilDrained`], this lists the tenants once, and returns when they are drained.
pub(crate) async fn run(setup: Setup, pattern: String, shutdown: CancellationToken) -> Result<Report, Error> {
    let (source, part) = (&setup.source.name, format!("schemas of {}", setup.source.name));
    let (mut relays, mut total, mut was_empty) = (JoinSet::new(), Report::default(), false);
    // A removed tenant stays in this map until its relay has stopped, so that a schema never has two relays.
    let mut tenants = BTreeMap::<String, CancellationToken>::new();
    let mut ticks = tokio::time::interval(DISCOVERY_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    setup.health.not_ready(&part, "not listed yet");
    while let Some(listed) = shutdown.run_until_cancelled(next_list(&mut ticks, &setup, &pattern)).await {
        while let Some(ended) = relays.try_join_next() {
            let (schema, report): (String, Result<Report, Error>) = ended?;
            tenants.remove(&schema);
            match report {
                // This tenant's outbox was removed, which must not stop the other tenants.
                Err(error @ Error::LateCopies(_)) => tracing::warn!(source, "{error}"),
                report => total.add(report?),
            }
        }
        let schemas = match listed {
            Ok(schemas) => schemas,
            Err(error) => {
                let error = telemetry::chain(&error);
                setup.log.failed("failed to list the schemas; retrying", &error, None);
                setup.health.not_ready(&part, error);
                continue;
            }
        };
        for (_, stop) in tenants.iter().filter(|(schema, _)| !schemas.contains(*schema)) {
            stop.cancel();
        }
        if schemas.is_empty() && !was_empty {
            tracing::warn!(source, pattern, "no schema that matches the pattern has an outbox");
        }
        was_empty = schemas.is_empty();
        setup.health.ready(&part);
        setup.log.recovered();
        for schema in schemas {
            let Entry::Vacant(entry) = tenants.entry(schema.clone()) else { continue };
            match setup.source.tenant(&schema) {
                Ok(source) => {
                    let tenant = setup.for_outbox(source, &setup.database);
                    tenant.register();
                    let stop = entry.insert(shutdown.child_token()).clone();
                    relays.spawn(async move { (schema, publish(tenant, stop).await) });
                }
                Err(error) => setup.health.not_ready(&part, format!("{schema:?}: {error}")),
            }
        }
        if setup.mode == Mode::UntilDrained {
            break;
        }
    }
    let ended = stream::poll_fn(|context| relays.poll_join_next(context));
    add_reports(total, ended.map(|ended| ended?.1)).await
}

async fn next_list(
    ticks: &mut tokio::time::Interval,
    setup: &Setup,
    pattern: &str,
) -> Result<BTreeSet<String>, outbox::Error> {
    ticks.tick().await;
    let schemas =
        setup.with_client(async |client| matching_schemas(client, pattern, Schemas::WithOutbox).await);
    Ok(schemas.await?.into_iter().collect())
}

/// Publishes one tenant until `stop` is cancelled, and then clears its readiness checks and gauges.
async fn publish(tenant: Setup, stop: CancellationToken) -> Result<Report, Error> {
    tracing::debug!(source = tenant.source.name, "found an outbox");
    let report = driver::run_outbox(tenant.clone(), stop).await;
    tenant.database.count_outboxes(-1);
    tenant.health.forget(&tenant.health_part());
    gauges::clear(&tenant);
    report
}
