//! The Kafka consumer's handler. It [applies stock and payment events](app/apply_answers.rs), as steps 3 and 4 of the
//! [consumer's transaction](../../../crates/brew-outbox/src/consumer/transaction.rs).

use brew_outbox::consumer::Batch;
use events::Event;
use sea_orm::DatabaseTransaction;
use shop_service::consumer::{Apply, Work};

use crate::{Error, app};

pub(crate) struct Handler {
    pub(crate) topic: String,
}

impl Apply for Handler {
    type Error = Error;

    const NAME: &str = "order-service";
    /// The service reports itself ready during a Kafka outage, because it can still accept orders. Their events wait in
    /// the outbox.
    const READY_WITHOUT_KAFKA: bool = true;

    async fn apply(&self, tx: &DatabaseTransaction, batch: &Batch<'_, Event>) -> Result<Work, Error> {
        app::apply(tx, &self.topic, batch.events).await
    }
}
