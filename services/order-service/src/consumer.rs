//! Handles the events of inventory-service and payment-service.

use brew_outbox::consumer::{Batch, BatchHandler, Failure, Outcome};
use events::{Envelope, Event};
use messaging::{ApplyError, Delivery, Received};
use outbox::Wake;
use recovery::restore::Fence;
use runtime::fault::{CrashPoint, crash_if_armed};
use sea_orm::{DatabaseConnection, DatabaseTransaction, DbErr};

use crate::app;

/// Names this consumer in `processed_outbox_ids` and in dead letter topics.
pub(crate) const NAME: &str = "order-service";

pub(crate) struct Handler {
    pub(crate) topic: String,
    pub(crate) new_events: Wake,
}

impl BatchHandler for Handler {
    type Event = Event;
    /// The number of events appended.
    type Output = usize;
    const MAY_IGNORE_ERRORS: bool = false;

    fn decode(&self, envelope: &Envelope, record: &Received) -> Result<Option<Event>, String> {
        Delivery::event_of(envelope, record).map(Some).map_err(|error| error.to_string())
    }

    async fn begin(&self, db: &DatabaseConnection) -> Result<DatabaseTransaction, DbErr> {
        Fence::Required.begin(db).await
    }

    async fn apply(&self, tx: &DatabaseTransaction, batch: Batch<'_, Event>) -> Result<usize, Failure> {
        Ok(app::apply(tx, &self.topic, batch.events).await.map_err(ApplyError::from)?)
    }

    fn committed(&self, count: Option<usize>, outcomes: &[Outcome<'_>]) {
        crash_if_armed(CrashPoint::AfterCommitBeforeOffset, || {
            format!("{} event(s) took effect, no offset is committed", outcomes.len())
        });
        if count > Some(0) {
            self.new_events.wake();
        }
    }
}
