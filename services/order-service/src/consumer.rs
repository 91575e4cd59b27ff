//! The Kafka consumer's handler. It [applies stock and payment events](app/apply_answers.rs), as steps 3 and 4 of the
//! [consumer's transaction](../../../crates/brew-outbox/src/consumer/transaction.rs).

use brew_outbox::consumer::{Batch, Failure, Outcome};
use events::Event;
use outbox::Wake;
use sea_orm::DatabaseTransaction;
use shop_service::consumer::{Apply, Work};

use crate::app;

pub(crate) struct Handler {
    pub(crate) topic: String,
    pub(crate) new_events: Wake,
}

impl Apply for Handler {
    const NAME: &str = "order-service";
    /// The service reports itself ready during a Kafka outage, because it can still accept orders. Their events wait in
    /// the outbox.
    const READY_WITHOUT_KAFKA: bool = true;

    async fn apply(&self, tx: &DatabaseTransaction, batch: &Batch<'_, Event>) -> Result<Work, Failure> {
        Ok(app::apply(tx, &self.topic, batch.events).await?)
    }

    fn committed(&self, appended_events: usize, _outcomes: &[Outcome<'_>]) {
        if appended_events > 0 {
            self.new_events.wake();
        }
    }
}
