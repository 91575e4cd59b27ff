//! Finds one order's payment.

use events::OrderId;
use sea_orm::DatabaseConnection;

use crate::{Error, domain::Payment, store};

/// Returns the current state of the payment for order `id`, or [`Error::NoPayment`] if it has none.
pub async fn get_payment(db: &DatabaseConnection, id: OrderId) -> Result<Payment, Error> {
    store::payments::find(db, id).await?.ok_or(Error::NoPayment(id))
}
