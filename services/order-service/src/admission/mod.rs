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
        atomic::{AtomicI64, Ordering::SeqCst},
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
    /// The number of admitted calls that have not ended. Their orders may be committed, but not yet in `placed`.
    running: Arc<AtomicI64>,
    /// Orders are refused once `placed` reaches this number.
    allowed: Arc<AtomicI64>,
}

/// An admitted call, which counts as running until it is dropped.
pub(crate) struct Ticket<'a>(&'a Admission);

impl Ticket<'_> {
    pub(crate) fn count_placed(self) {
        self.0.placed.fetch_add(1, SeqCst);
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}

impl Admission {
    pub(crate) fn new(limits: Limits) -> Self {
        let allowed = AtomicI64::new(limits.max_open.min(MIN_BACKLOG));
        Self { limits, placed: Arc::default(), running: Arc::default(), allowed: Arc::new(allowed) }
    }

    pub(crate) fn check(&self) -> Result<Ticket<'_>, Status> {
        if self.has_quota() {
            self.running.fetch_add(1, SeqCst);
            return Ok(Ticket(self));
        }
        // Randomize the retry delay, because gRPC clients add no jitter to a delay that the server specifies.
        Err(overloaded("too many orders are open", Duration::from_millis(fastrand::u64(500..1500))))
    }

    /// Keeps renewing the quota.
    pub(crate) async fn run(self, db: DatabaseConnection, mut outages: Outages) -> Result<(), Infallible> {
        let mut history = History::new(self.limits, Instant::now());
        loop {
            let is_due = !self.has_quota() || history.is_census_due(self.placed.load(SeqCst), Instant::now());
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
        let placed = self.placed.load(SeqCst);
        let census = database::with_timeout(open_orders::census(db, history.newest_id())).await?;
        let placed_at_most = self.running.load(SeqCst) + self.placed.load(SeqCst);
        let now = Instant::now();
        history.record(census, placed, now);

        let has_outage = history.may_have_outage(now) && outages.is_reported(db).await;
        let quota = history.quota(has_outage, now);

        // The census may include the orders that were placed while it ran. Counting those twice would refuse an order
        // below the limit, so the old allowance stays if the census does not contradict it.
        let allowed = self.allowed.load(SeqCst).min(placed_at_most.saturating_add(quota));
        self.allowed.store(allowed.max(placed.saturating_add(quota)), SeqCst);
        Ok(())
    }

    fn has_quota(&self) -> bool {
        self.placed.load(SeqCst) < self.allowed.load(SeqCst)
    }
}
