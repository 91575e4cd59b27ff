//! Keeps an outbox's events from another Kafka cluster than its own. A broker that reports no id is not checked.

use std::{convert::Infallible, time::Duration};

use messaging::admin::{cluster_id, compare_clusters};
use outbox::kafka::{self, Stamp};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::with_client;
use crate::{Setup, TurnError};

/// How often the outbox's cluster is read. It is also the shortest time between two queries of the brokers.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);
/// How long the brokers' id is trusted while it matches the outbox's.
const BROKERS_FRESH_FOR: Duration = Duration::from_mins(1);

/// The result of this replica's latest comparison.
#[derive(Default)]
pub(crate) enum Verdict {
    #[default]
    Unknown,
    /// Batches with this stamp may go to the cluster with this id.
    Own { stamp: Stamp, id: String },
    /// The text names both clusters.
    Foreign(String),
}

impl Verdict {
    fn problem(&self) -> Option<String> {
        if let Self::Foreign(problem) = self { Some(problem.clone()) } else { None }
    }
}

pub(crate) type LatestVerdict = watch::Sender<Verdict>;

/// The id that the brokers last reported. The outboxes of one database share it.
#[derive(Default)]
pub(crate) struct BrokersCluster {
    id: Option<String>,
    queried_at: Option<Instant>,
}

/// Like [`bind`], but queries the outbox only once per stamp.
pub(super) async fn check_for_batch(
    setup: &Setup,
    stamp: &Stamp,
    found: Option<&str>,
) -> Result<(), TurnError> {
    let Some(found) = found else { return Ok(()) };
    let is_known =
        matches!(&*setup.cluster.borrow(), Verdict::Own { stamp: same, id } if same == stamp && id == found);
    if !is_known {
        bind(setup, Some(found)).await?;
        setup.cluster.send_replace(Verdict::Own { stamp: stamp.clone(), id: found.to_owned() });
    }
    Ok(())
}

/// Like [`bind`], without a producer. It skips its extra client if the latest batch went to the outbox's cluster,
/// because lanes reconnect most often when the brokers are overloaded. The caller must still check its new producer.
pub(crate) async fn check_before_connecting(setup: &Setup) -> Result<(), TurnError> {
    if matches!(*setup.cluster.borrow(), Verdict::Own { .. }) {
        return Ok(());
    }
    let found = cluster_id(&setup.kafka, setup.options.connect_timeout()).await?;
    bind(setup, found.as_deref()).await
}

/// Stores the cluster `found` unless the outbox has one. Fails if the outbox has another.
pub(crate) async fn bind(setup: &Setup, found: Option<&str>) -> Result<(), TurnError> {
    let Some(id) = found else { return Ok(()) };
    let stored = with_client(setup, async |client| kafka::bind_cluster(client, id).await).await?;
    Ok(report(setup, compare_clusters(&setup.kafka, &stored, found))?)
}

/// Keeps a replica with another cluster's brokers unready, also while it has nothing to send. A rolling update would
/// otherwise replace every working replica.
pub(crate) async fn watch(setup: &Setup) -> Infallible {
    setup.health.not_ready(health_part(setup), "not checked yet");
    loop {
        let source = &setup.source.name;
        match Box::pin(compare(setup)).await {
            Ok(()) => {}
            Err(TurnError::Kafka(foreign)) => {
                let problem = foreign.to_string();
                setup.log.failed("this replica cannot publish", &problem, None);
                setup.kafka_problem.send_replace(problem);
            }
            Err(error) => {
                tracing::debug!(source, error = telemetry::chain(&error), "failed to query the cluster")
            }
        }
        sleep(setup.round_wait(WATCH_INTERVAL)).await;
    }
}

/// Waits until a batch has found another cluster, and returns the text of that error.
pub(crate) async fn until_foreign(setup: &Setup) -> String {
    let mut verdicts = setup.cluster.subscribe();
    loop {
        let problem = verdicts.borrow_and_update().problem();
        match problem {
            Some(problem) => return problem,
            None => _ = verdicts.changed().await,
        }
    }
}

async fn compare(setup: &Setup) -> Result<(), TurnError> {
    let Some(stored) = with_client(setup, async |client| kafka::cluster(client).await).await? else {
        return Ok(report(setup, Ok(()))?);
    };

    let mut brokers = setup.database.brokers_cluster.lock().await;
    let was_foreign = setup.cluster.borrow().problem().is_some();
    let is_expected = !was_foreign && brokers.id.as_ref() == Some(&stored);
    let max_age = if is_expected { BROKERS_FRESH_FOR } else { WATCH_INTERVAL };
    if brokers.queried_at.is_none_or(|time| time.elapsed() >= max_age) {
        // A failed query keeps the last known id, because the publish loop already reports unreachable brokers.
        if let Ok(id) = cluster_id(&setup.kafka, setup.options.connect_timeout()).await {
            brokers.id = id;
        }
        brokers.queried_at = Some(Instant::now());
    }
    Ok(report(setup, compare_clusters(&setup.kafka, &stored, brokers.id.as_deref()))?)
}

fn report(setup: &Setup, compared: Result<(), messaging::Error>) -> Result<(), messaging::Error> {
    match &compared {
        Ok(()) => {
            setup.health.forget(&health_part(setup));
            setup.cluster.send_modify(|verdict| {
                if matches!(verdict, Verdict::Foreign(_)) {
                    *verdict = Verdict::Unknown;
                }
            });
        }
        Err(foreign) => {
            setup.health.not_ready(health_part(setup), foreign.to_string());
            setup.cluster.send_replace(Verdict::Foreign(foreign.to_string()));
        }
    }
    compared
}

pub(crate) fn health_part(setup: &Setup) -> String {
    format!("cluster of {}", setup.source.name)
}
