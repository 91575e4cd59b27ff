//! Registers a CDC or exactly-once replica in `outbox_replicas`, where operators see which replicas run and how much
//! each one publishes. A polling worker does this itself, because it also divides the shards by that list.

use std::{convert::Infallible, sync::atomic::Ordering::Relaxed, time::Duration};

use outbox::replicas::{announce_replica, withdraw_replica};
use uuid::Uuid;

use crate::Setup;

const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(1);

/// This process's name in `outbox_replicas`.
pub(crate) fn replica_name() -> String {
    format!("{}/{}", std::env::var("HOSTNAME").as_deref().unwrap_or("publisher"), std::process::id())
}

/// Registers this replica until `work` has finished. A failure to update the list does not affect `work`.
pub(crate) async fn registered<T>(setup: &Setup, work: impl Future<Output = T>) -> T {
    let id = Uuid::new_v4();
    let result = tokio::select! {
        result = work => result,
        never = announce(setup, id) => match never {},
    };
    let withdraw = setup.with_client(async |client| withdraw_replica(client, id).await);
    // A row that is left behind stops counting as alive after ten seconds.
    let _best_effort = tokio::time::timeout(WITHDRAW_TIMEOUT, withdraw).await;
    result
}

async fn announce(setup: &Setup, id: Uuid) -> Infallible {
    let name = replica_name();
    loop {
        let announced = setup.with_client(async |client| {
            announce_replica(client, id, &name, setup.unannounced_rows.swap(0, Relaxed)).await
        });
        if let Err(error) = announced.await {
            tracing::debug!(error = telemetry::chain(&error), "failed to update the list of replicas");
        }
        tokio::time::sleep(setup.round_wait(ANNOUNCE_INTERVAL)).await;
    }
}
