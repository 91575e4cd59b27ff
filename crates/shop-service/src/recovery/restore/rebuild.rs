//! What a service supplies to the restore check.

use events::{Envelope, Event};
use messaging::consumer::ApplyError;
use sea_orm::DatabaseTransaction;

use super::Delivery;

/// The service-specific steps of the restore check.
pub trait Rebuild: Send + Sync {
    /// The service's error type. If an error converts to one of invalid data, the check reports it to an operator with
    /// [`record_finding`](super::record_finding). After any other error, the check is retried.
    type Error: std::error::Error + Into<ApplyError> + Send + 'static;

    /// A description of the service's data that cannot be rebuilt from Kafka. If the check finds that data was lost, it
    /// shows this text to an operator.
    const UNRECOVERABLE: &str;

    /// Whether applying an input event can have an external effect, such as a call to the payment provider. After a
    /// restore, such an effect is visible in neither the database nor Kafka. If this constant is true, the check always
    /// replays the input topics to their end.
    const HAS_OUTSIDE_EFFECTS: bool = false;

    /// `lost` is an event that this service published, but whose outbox row is missing. Restores the state change that
    /// the event announced. This method must not write to the outbox. Returns false if the tables already contain the
    /// change, which happens when the outbox row was merely pruned.
    fn adopt(
        &self,
        tx: &DatabaseTransaction,
        lost: &Delivery,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send;

    /// Runs after all [`Self::adopt`] calls and before the first [`Self::replay`] call. `data_lost` is true if `adopt`
    /// restored at least one event, or if an interrupted check had already found a loss. The tables now contain
    /// every published decision, so this method may write to the outbox.
    fn after_adoption(
        &self,
        tx: &DatabaseTransaction,
        data_lost: bool,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Applies events that the restore check has read again from the input topics. `events` has only the events
    /// whose ids were not in the inbox.
    fn replay(
        &self,
        tx: &DatabaseTransaction,
        events: &[(&Envelope, &Event)],
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;
}
