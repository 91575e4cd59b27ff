//! Makes `PlaceOrder` wait briefly for the restore check. After a restore, the database can lack the order that a
//! request repeats, and only the check can find that order in Kafka.
//!
//! 1. `PlaceOrder` fails with [`Error::RestorePending`](crate::Error::RestorePending), waits here, and tries once more.
//! 2. If the check finds no loss, orders are accepted again. If it finds one, they are refused until it has passed.
//! 3. If it has no result within [`RESTORE_CHECK_WAIT`], Kafka is probably down, and all replicas accept orders again.
//!    The check later cancels each new order that repeats a lost one (`app/rebuild.rs`).

use std::{convert::Infallible, sync::Arc, time::Duration};

use database::with_timeout;
use sea_orm::{DatabaseConnection, DbErr, TransactionTrait};
use tokio::{sync::Notify, time::Instant};

use crate::store::restored;

/// How long a gRPC call waits for the restore check, for example just after the service has started.
pub(crate) const RESTORE_CHECK_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One task waits for all calls, so that step 3 is reached even if every client has a shorter deadline.
#[derive(Default)]
pub(crate) struct RestoreWait {
    requested: Notify,
    ended: Notify,
}

impl RestoreWait {
    pub(crate) async fn wait(&self) {
        let ended = self.ended.notified();
        self.requested.notify_one();
        ended.await;
    }

    /// Serves the calls of [`Self::wait`].
    pub(crate) async fn run(self: Arc<Self>, db: DatabaseConnection) -> Result<(), Infallible> {
        loop {
            self.requested.notified().await;
            if let Err(error) = with_timeout(await_result(&db)).await {
                tracing::warn!(%error, "failed to wait for the restore check");
            }
            self.ended.notify_waiters();
        }
    }
}

async fn await_result(db: &DatabaseConnection) -> Result<(), DbErr> {
    let deadline = Instant::now() + RESTORE_CHECK_WAIT;
    while restored::is_undecided(db).await? {
        if Instant::now() >= deadline {
            tracing::warn!("the restore check has no result yet; accepting orders without it");
            let tx = db.begin().await?;
            restored::update_numbering(&tx, true).await?;
            return tx.commit().await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
