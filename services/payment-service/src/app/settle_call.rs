//! Stores the result of a provider call, in a separate transaction after the call.

use std::time::Duration;

use shop_service::recovery::restore::Fence;
use sea_orm::{ConnectionTrait, DatabaseConnection};

use crate::{
    Error,
    domain::Outcome,
    store::{
        self,
        calls::{Call, NewCall},
    },
};

/// Applies `outcome`, which shows that the provider executed or refused `call`. Updates the payment, stores any
/// follow-up call, and appends the payment event to the outbox for `topic`. Returns false if `call` was attempted more
/// than once and another attempt's response was already applied.
///
/// # Errors
/// Returns an error if a query fails, or if the provider refused a void or a refund. Nothing is changed after an error.
pub async fn settle_call(
    db: &DatabaseConnection,
    topic: &str,
    call: &Call,
    outcome: &Outcome,
) -> Result<bool, Error> {
    Ok(settle_calls(Fence::Optional, db, topic, &[(call, outcome)]).await?.answers > 0)
}

/// The numbers of responses and follow-up calls that [`settle_calls`] has stored.
pub(crate) struct Settled {
    answers: usize,
    /// The number of void and refund calls that were stored. Such a call is needed if the order was cancelled while the
    /// previous provider call was in progress.
    pub(crate) new_calls: usize,
}

/// Applies the provider's responses to several calls in one transaction. For each response, it updates the payment,
/// stores any follow-up call, and appends the payment event to the outbox. The function fails if the database has not
/// yet been checked for transactions that were lost in a restore. `Fence::Optional` makes an exception for a database
/// on which no such check was ever started.
pub(crate) async fn settle_calls(
    fence: Fence,
    db: &DatabaseConnection,
    topic: &str,
    answers: &[(&Call, &Outcome)],
) -> Result<Settled, Error> {
    let tx = fence.begin(db).await?;
    // The other responses wait meanwhile.
    tx.execute_unprepared("set local lock_timeout = '500ms'").await?;
    let before = store::payments::lock(&tx, answers.iter().map(|(call, _)| call.order_id).collect()).await?;
    let keys = answers.iter().map(|(call, _)| call.idempotency_key.clone()).collect();
    let mut pending = store::calls::finish(&tx, keys).await?;
    let applied = pending.len();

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
    Ok(Settled { answers: applied, new_calls: calls.len() })
}

/// Schedules a retry of `call` after `delay`. Use this when the attempt did not show whether the provider executed the
/// call.
///
/// # Errors
/// Returns an error if the query fails.
pub async fn postpone_call(
    db: &DatabaseConnection,
    call: &Call,
    delay: Duration,
    why: &str,
) -> Result<(), Error> {
    Ok(store::calls::postpone(db, &call.idempotency_key, delay, Some(why)).await?)
}

/// Marks `call` as stuck, for an operator to resolve. Use this when the provider's response was unexpected and a retry
/// would get the same response.
///
/// # Errors
/// Returns an error if the query fails.
pub async fn give_up_call(db: &DatabaseConnection, call: &Call, why: &str) -> Result<(), Error> {
    Ok(store::calls::mark_stuck(db, &call.idempotency_key, why).await?)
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
