//! Stores the result of a provider call, in a separate transaction after the call.

use sea_orm::{ConnectionTrait, DatabaseConnection};
use shop_service::recovery::restore::Fence;

use crate::{
    Error,
    domain::Outcome,
    store::{
        self,
        calls::{Call, NewCall},
    },
};

/// Applies the provider's responses to several calls in one transaction. For each response, it updates the payment,
/// stores any follow-up call, and appends the payment event to the outbox for `topic`. It ignores a response to a call
/// that another attempt has already settled.
///
/// Returns the number of follow-up calls. Such a void or refund is needed if the order was cancelled while the previous
/// call was in progress.
///
/// # Errors
/// Returns an error if the restore check has not passed, if a query fails, or if the provider refused a void or a
/// refund. Nothing is changed after an error.
pub async fn settle_calls(
    db: &DatabaseConnection,
    topic: &str,
    answers: &[(&Call, &Outcome)],
) -> Result<usize, Error> {
    let tx = Fence::Required.begin(db).await?;
    // Give up early on a locked payment, because the other responses wait meanwhile.
    tx.execute_unprepared("set local lock_timeout = '500ms'").await?;
    let before = store::payments::lock(&tx, answers.iter().map(|(call, _)| call.order_id).collect()).await?;
    let keys = answers.iter().map(|(call, _)| call.idempotency_key.clone()).collect();
    let mut pending = store::calls::finish(&tx, keys).await?;

    let (mut after, mut calls, mut events) = (before.clone(), Vec::new(), Vec::new());
    for (call, outcome) in answers {
        let payment = after.get_mut(&call.order_id).ok_or(Error::NoPayment(call.order_id))?;
        if !pending.remove(&call.idempotency_key) {
            continue;
        }
        let next = payment.settle(outcome)?;
        calls.extend(next.call.map(|operation| NewCall::new(payment, operation, None, &call.trace)));
        if let Some(event) = next.event {
            events.push(shop_service::outbox_row(topic, &event, call.trace.clone())?);
        }
    }
    store::payments::save(&tx, &before, &after).await?;
    store::calls::insert(&tx, &calls).await?;
    brew_outbox::append_already_locked(&tx, events).await?;
    tx.commit().await?;
    Ok(calls.len())
}

/// Deletes the authorization call of a cancelled order. Use this after a lookup has shown that the provider has no
/// authorization for the order.
pub(crate) async fn withdraw_call(db: &DatabaseConnection, call: &Call) -> Result<(), Error> {
    let tx = Fence::Required.begin(db).await?;
    let before = store::payments::lock(&tx, [call.order_id].into()).await?;
    let mut after = before.clone();
    if let Some(payment) = after.get_mut(&call.order_id).filter(|payment| payment.wasted().is_some())
        && store::calls::withdraw_leased(&tx, call).await?
    {
        payment.withdraw();
        store::payments::save(&tx, &before, &after).await?;
    }
    Ok(tx.commit().await?)
}
