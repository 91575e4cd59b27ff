//! Cancels orders whose stock or payment result is overdue. The **pipeline** is the path that events take through the
//! outboxes, Kafka and the other services. It is **stalled** while events are not flowing. The duration of a stall does
//! not count towards an order's deadline.
//!
//! A **probe** checks that events flow. It waits until the other services have consumed all order events written so
//! far. It then waits until this service has applied their replies. Probes run continuously. An overdue order is
//! normally cancelled only if a probe has succeeded since the order's deadline. An overdue order whose age has reached
//! `max_wait` is cancelled without a probe. The first successful probe after a stall extends the deadlines by the
//! length of the stall.

use std::time::Duration;

use database::with_timeout;
use outbox::Wake;
use sea_orm::DatabaseConnection;
use shop_service::{
    Sweep,
    recovery::{self, progress::Probe, restore::Monitor},
};

use crate::app::{end_stall, expire_orders};

const PEERS: [&str; 2] = ["inventory-service", "payment-service"];
const PROBE_RETRY: Duration = Duration::from_secs(1);

pub(crate) struct Sweeper {
    pub(crate) db: DatabaseConnection,
    pub(crate) topic: String,
    pub(crate) interval: Duration,
    pub(crate) max_wait: Duration,
    pub(crate) wake: Wake,
}

impl Sweeper {
    /// Starts when the restore check has passed. Failures are logged and retried.
    pub(crate) async fn run(self, restore_check: Monitor) -> Result<(), recovery::Error> {
        let probe = Probe::new(restore_check.participant(), &PEERS)?;
        restore_check.passed().await;
        tokio::join!(self.probe_pipeline(probe), self.cancel_overdue());
        Ok(())
    }

    /// Repeatedly checks that events flow through the pipeline, and records each success. The loop needs no sleep after
    /// a success, because each check takes about a second. That time is spent waiting for the other services, which
    /// report once a second which events they have processed.
    async fn probe_pipeline(&self, mut probe: Probe) {
        let mut sweep = Sweep::default();
        loop {
            let round = async {
                probe.round_trip().await?;
                Ok::<_, recovery::Error>(with_timeout(end_stall(&self.db, &mut sweep, self.max_wait)).await?)
            };
            if let Err(error) = round.await {
                tracing::warn!(
                    error = telemetry::chain(&error),
                    "the pipeline is stalled; order timeouts are suspended"
                );
                tokio::time::sleep(PROBE_RETRY).await;
            }
        }
    }

    async fn cancel_overdue(&self) {
        let mut sweep = Sweep::default();
        loop {
            let expire = expire_orders(&self.db, &mut sweep, &self.topic, self.max_wait);
            match with_timeout(expire).await {
                Ok(0) => {}
                Ok(count) => {
                    self.wake.wake();
                    tracing::info!(count, "cancelled orders that timed out");
                    // Check again without sleeping, because more orders may be overdue than fit in one batch.
                    continue;
                }
                Err(error) => {
                    tracing::warn!(error = %database::reason(&error), "failed to check for overdue orders")
                }
            }
            tokio::time::sleep(self.interval).await;
        }
    }
}
