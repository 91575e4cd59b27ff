//! Cancels an order at the request of its customer or an operator.

use events::OrderId;
use sea_orm::{DatabaseConnection, TransactionTrait};
use shop_service::recovery::restore::Fence;

use crate::{
    Error,
    app::transitions::{Transitions, save_transitions},
    domain::{Input, Order},
    store,
};

/// Cancels order `id`, appends `order.cancelled` to the outbox for `topic`, and returns the updated order. If the order
/// is already cancelled, nothing changes. If `operator` is set, also records in the audit trail who cancelled it.
///
/// Fails with [`Error::NoOrder`] if the order does not exist, and with [`Error::Refused`] if it is completed.
pub(crate) async fn cancel_order(
    db: &DatabaseConnection,
    fence: Fence,
    topic: &str,
    id: OrderId,
    operator: Option<&str>,
) -> Result<Order, Error> {
    let tx = db.begin().await?;
    if !fence.is_open(&tx).await? {
        return Err(Error::CancellationsWait);
    }

    let before = store::sagas::lock(&tx, [id].into()).await?;
    let mut after = before.clone();
    let locked = after.get_mut(&id).ok_or_else(|| Error::NoOrder(id.to_string()))?;
    let steps = locked.saga.apply(Input::CancelRequested)?;
    if let Some(operator) = operator
        && !steps.is_empty()
    {
        database::audit::record(&tx, operator, "cancel", &id.to_string()).await?;
    }

    // The `order.cancelled` event continues the trace of the original `PlaceOrder` call, not the trace of this
    // `CancelOrder` call. The span that writes the event gets a link to the `CancelOrder` span.
    let trace = locked.trace.clone();
    let cause = "cancel_requested".to_owned();
    let transitions = Transitions { order_id: id, steps, cause, event_id: None, trace };
    save_transitions(&tx, topic, &before, &after, &[transitions]).await?;
    let order = store::orders::find(&tx, id).await?.ok_or_else(|| Error::NoOrder(id.to_string()))?;
    tx.commit().await?;
    Ok(order)
}
