//! Backpressure: decides whether `PlaceOrder` may accept another order. `docs/design/consumers.md` has the reasons.
//!
//! An order is **open** until it is completed or cancelled. A **census** is one query that counts the open orders, so
//! all replicas agree. After each census, `rules.rs` computes how many more orders this replica may accept.

mod outages;
mod rules;

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use sea_orm::{DatabaseConnection, DbErr};
use tokio::time::Instant;
use tonic::Status;

use crate::store::open_orders;
pub(crate) use outages::Outages;
pub(crate) use rules::Limits;
use rules::{History, MIN_BACKLOG};

const CENSUS_INTERVAL: Duration = Duration::from_millis(250);

/// Builds a `RESOURCE_EXHAUSTED` status that tells the client to retry after `retry_after`. The delay is sent in the
/// metadata key `grpc-retry-pushback-ms`, which gRPC's retry design (gRFC A6) defines.
pub(crate) fn overloaded(reason: &str, retry_after: Duration) -> Status {
    let ms = retry_after.as_millis() as u64;
    let mut status = Status::resource_exhausted(format!(
        "{reason}; retry in {ms} ms with the same idempotency key, in case an earlier attempt has succeeded"
    ));
    status.metadata_mut().insert("grpc-retry-pushback-ms", ms.into());
    status
}

#[derive(Clone)]
pub(crate) struct Admission {
    limits: Limits,
    /// The number of orders that this replica has placed.
    placed: Arc<AtomicI64>,
    /// Orders are refused once `placed` reaches this number.
    allowed: Arc<AtomicI64>,
}

impl Admission {
    pub(crate) fn new(limits: Limits) -> Self {
        let allowed = AtomicI64::new(limits.max_open.min(MIN_BACKLOG));
        Self { limits, placed: Arc::default(), allowed: Arc::new(allowed) }
    }

    pub(crate) fn check(&self) -> Result<(), Status> {
        if self.has_quota() {
            return Ok(());
        }
        // Randomize the retry delay, because gRPC clients add no jitter to a delay that the server specifies.
        Err(overloaded("too many orders are open", Duration::from_millis(fastrand::u64(500..1500))))
    }

    pub(crate) fn count_placed(&self) {
        self.placed.fetch_add(1, Relaxed);
    }

    /// Keeps renewing the quota.
    pub(crate) async fn run(self, db: DatabaseConnection, mut outages: Outages) -> Result<(), Infallible> {
        let mut history = History::new(self.limits, Instant::now());
        loop {
            let is_due =
                !self.has_quota() || history.is_census_due(self.placed.load(Relaxed), Instant::now());
            if is_due && let Err(error) = self.renew_quota(&db, &mut history, &mut outages).await {
                tracing::debug!(%error, "failed to count the open orders");
            }
            tokio::time::sleep(CENSUS_INTERVAL).await;
        }
    }

    async fn renew_quota(
        &self,
        db: &DatabaseConnection,
        history: &mut History,
        outages: &mut Outages,
    ) -> Result<(), DbErr> {
        // Read before the census, so that the orders that it misses use up the new quota.
        let placed = self.placed.load(Relaxed);
        let census = database::with_timeout(open_orders::census(db, history.newest_id())).await?;
        let now = Instant::now();
        history.record(census, placed, now);

        let has_outage = history.may_have_outage(now) && outages.is_reported(db).await;
        self.allowed.store(placed.saturating_add(history.quota(has_outage, now)), Relaxed);
        Ok(())
    }

    fn has_quota(&self) -> bool {
        self.placed.load(Relaxed) < self.allowed.load(Relaxed)
    }
}
