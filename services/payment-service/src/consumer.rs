//! The Kafka consumer's handler. It [applies the order events](app/apply_orders.rs), as steps 3 and 4 of the
//! [consumer's transaction](../../../crates/brew-outbox/src/consumer/transaction.rs).

use brew_outbox::consumer::{Batch, Failure, Outcome};
use events::Event;
use outbox::Wake;
use sea_orm::DatabaseTransaction;
use shop_service::consumer::{Apply, Work};

use crate::app;

pub(crate) struct Handler {
    pub(crate) new_calls: Wake,
}

impl Apply for Handler {
    const NAME: &str = "payment-service";

    async fn apply(&self, tx: &DatabaseTransaction, batch: &Batch<'_, Event>) -> Result<Work, Failure> {
        Ok(app::apply(tx, batch.events).await?)
    }

    fn committed(&self, stored_calls: usize, _outcomes: &[Outcome<'_>]) {
        if stored_calls > 0 {
            self.new_calls.wake();
        }
    }
}
