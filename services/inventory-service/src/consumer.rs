//! The Kafka consumer's handler. It [applies the order events](app/apply_orders.rs), as steps 3 and 4 of the
//! [consumer's transaction](../../../crates/brew-outbox/src/consumer/transaction.rs).

use std::sync::{Arc, atomic::Ordering::Relaxed};

use brew_outbox::consumer::{Batch, Outcome};
use events::{Envelope, Event};
use messaging::consumer::Consumption;
use runtime::seeded::{Bug, seeded};
use sea_orm::DatabaseTransaction;
use shop_service::consumer::{Apply, Work};

use crate::{Error, app, tally::Tally};

pub(crate) struct Handler {
    pub(crate) topic: String,
    pub(crate) tally: Arc<Tally>,
    pub(crate) print_records: bool,
}

impl Apply for Handler {
    type Error = Error;

    const NAME: &str = "inventory-service";

    /// Only tests switch this bug on.
    fn ignores(&self, envelope: &Envelope) -> bool {
        envelope.outbox_id.0 % 5 == 0 && seeded(Bug::SwallowsEvents)
    }

    async fn apply(&self, tx: &DatabaseTransaction, batch: &Batch<'_, Event>) -> Result<Work, Error> {
        app::apply(tx, &self.topic, batch.events, batch.after_conflict).await
    }

    fn committed(&self, outcomes: &[Outcome<'_>]) {
        for outcome in outcomes {
            self.tally.count(outcome, self.print_records);
        }
    }

    fn finished(&self, consumption: &Consumption) {
        self.tally.dead_letters.fetch_add(consumption.dead_letters, Relaxed);
    }
}
