//! The Kafka consumer's handler. It [applies the order events](app/apply_orders.rs), as steps 3 and 4 of the
//! [consumer's transaction](../../../crates/brew-outbox/src/consumer/transaction.rs).

use brew_outbox::consumer::Batch;
use events::Event;
use sea_orm::DatabaseTransaction;
use shop_service::consumer::{Apply, Work};

use crate::{Error, app};

pub(crate) struct Handler;

impl Apply for Handler {
    type Error = Error;

    const NAME: &str = "payment-service";

    async fn apply(&self, tx: &DatabaseTransaction, batch: &Batch<'_, Event>) -> Result<Work, Error> {
        app::apply(tx, batch.events).await
    }
}
