//! Notifies the `WatchOrder` streams of changes. A single query polls all watched orders.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use events::OrderId;
use sea_orm::DatabaseConnection;
use tokio::sync::watch;

use crate::store;

/// The last known version of each watched order.
#[derive(Clone, Default)]
pub(crate) struct WatchedOrders(Arc<Mutex<BTreeMap<OrderId, watch::Sender<i64>>>>);

impl WatchedOrders {
    /// Returns a receiver that is notified when the order may have changed since `version`.
    pub(crate) fn subscribe(&self, id: OrderId, version: i64) -> watch::Receiver<i64> {
        let mut changes = self.lock().entry(id).or_insert_with(|| watch::Sender::new(version)).subscribe();
        if *changes.borrow() != version {
            changes.mark_changed();
        }
        changes
    }

    pub(crate) async fn run(self, db: DatabaseConnection, interval: Duration) -> Result<(), Infallible> {
        loop {
            tokio::time::sleep(interval).await;
            self.poll(&db).await;
        }
    }

    async fn poll(&self, db: &DatabaseConnection) {
        self.lock().retain(|_, sender| !sender.is_closed());
        let ids: Vec<i64> = self.lock().keys().map(|id| id.0).collect();
        if ids.is_empty() {
            return;
        }
        // If the query fails, treat every order as changed. Each `WatchOrder` stream then reads its own order, and
        // reports any error to its client.
        let versions = database::with_timeout(store::orders::versions(db, ids)).await.unwrap_or_default();
        for (id, sender) in self.lock().iter() {
            sender.send_if_modified(|known| {
                versions.get(id).is_none_or(|now| std::mem::replace(known, *now) != *now)
            });
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<OrderId, watch::Sender<i64>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
