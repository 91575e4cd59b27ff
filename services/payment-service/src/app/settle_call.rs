//! What the provider answered, in a transaction of its own.

use std::time::Duration;

use outbox::NewEvent;
use recovery::restore::Fence;
use sea_orm::DatabaseConnection;

use crate::{
    Error,
    domain::Outcome,
    store::{
        self,
        calls::{Call, NewCall},
    },
};

/// Applies the provider's definite answer to `call`: the payment, the next call if there is one, and the event
/// for `topic`. False if another worker has applied it before.
///
/// # Errors
/// The database's; an answer that cannot be. Nothing has changed then.
pub async fn settle_call(
    db: &DatabaseConnection,
    topic: &str,
    call: &Call,
    outcome: &Outcome,
) -> Result<bool, Error> {
    Ok(settle_calls(Fence::Optional, db, topic, &[(call, outcome)]).await?.answers > 0)
}

/// What [`settle_calls`] has stored.
pub(crate) struct Settled {
    answers: usize,
    /// Calls that undo the payments of orders that were cancelled meanwhile.
    pub(crate) new_calls: usize,
}

/// Like [`settle_call`], for many answers in one transaction.
pub(crate) async fn settle_calls(
    fence: Fence,
    db: &DatabaseConnection,
    topic: &str,
    answers: &[(&Call, &Outcome)],
) -> Result<Settled, Error> {
    let tx = fence.begin(db).await?;
    let before = store::payments::lock(&tx, answers.iter().map(|(call, _)| call.order_id).collect()).await?;
    let keys = answers.iter().map(|(call, _)| call.idempotency_key.clone()).collect();
    let mut pending = store::calls::done(&tx, keys).await?;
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
            events.push(NewEvent::of(topic, &event, call.trace.clone())?);
        }
    }
    store::payments::save(&tx, &before, &after).await?;
    store::calls::insert(&tx, &calls).await?;
    outbox::append_all(&tx, events).await?;
    tx.commit().await?;
    Ok(Settled { answers: applied, new_calls: calls.len() })
}

/// Puts `call` off by `delay`: the provider gave no definite answer.
///
/// # Errors
/// The database's.
pub async fn postpone_call(
    db: &DatabaseConnection,
    call: &Call,
    delay: Duration,
    why: &str,
) -> Result<(), Error> {
    Ok(store::calls::postpone(db, &call.idempotency_key, delay, why).await?)
}

/// Sets `call` aside for a person: the provider's answer makes no sense, and asking again gives the same.
///
/// # Errors
/// The database's.
pub async fn give_up_call(db: &DatabaseConnection, call: &Call, why: &str) -> Result<(), Error> {
    Ok(store::calls::stick(db, &call.idempotency_key, why).await?)
}

/// Drops the authorization of a cancelled order, now that the provider has confirmed that it never got one.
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
