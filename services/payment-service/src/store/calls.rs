//! Table `gateway_calls`, which works as an outbox for calls to the payment provider.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use database::TracedStatement;
use events::OrderId;
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbErr, QueryResult, Value};
use serde_json::{Value as Json, json};
use shop_service::{parse_order_id, statement};
use uuid::Uuid;

use crate::domain::{Operation, Payment};

/// A stored provider call. Every attempt sends the same idempotency key and body.
#[derive(Debug, Clone)]
pub struct Call {
    /// The order that the payment belongs to.
    pub order_id: OrderId,
    /// The operation to request from the provider.
    pub operation: Operation,
    /// The idempotency key, which is stored before the first attempt.
    pub idempotency_key: String,
    /// The JSON request body.
    pub request: Json,
    /// The trace context of the event that caused the call.
    pub trace: BTreeMap<String, String>,
    /// The number of attempts, including the current one.
    pub attempts: i32,
    /// The time since the first attempt.
    pub age: Duration,
}

/// Selects which provider call to lease first when several are due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pick {
    /// One of a call's first retries, or else the call that has been due the longest. Otherwise each timeout would send
    /// its order to the end of the queue.
    LongestDue,
    /// A call that has never been attempted. If there is none, the call whose first attempt is the most recent. An open
    /// circuit breaker picks its trial call this way, to test whether the provider is back. The oldest call would be a
    /// bad choice: if that one call never gets a response, every trial fails.
    Newest,
}

/// The orders whose calls may be leased.
#[derive(Clone, Copy)]
pub(crate) enum Orders<'a> {
    Only(&'a [OrderId]),
    Except(&'a [OrderId]),
}

/// Only this many retries of a call go first, so that calls which always fail cannot starve the others.
const EARLY_RETRIES: i32 = 3;

const INSERT: &str = "
insert into gateway_calls (order_id, operation, idempotency_key, request, trace)
select order_id, operation, idempotency_key, request, trace from jsonb_populate_recordset(null::gateway_calls, $1)";

/// Deletes authorization calls that have never been attempted. A call that was leased for sending has `first_tried_at`
/// set, so it is kept. Calls whose payment has the flag `ask_provider` are also kept, because they may have been sent
/// before a database restore.
const WITHDRAW: &str = "
delete from gateway_calls c
 where order_id = any ($1::text[]) and operation = 'authorize' and state not in ('done', 'stuck')
   and first_tried_at is null and not (select ask_provider from payments p where p.order_id = c.order_id)
returning order_id";

/// Marks provider calls as done. It finds them by idempotency key and not by row id, because a restored database may
/// give a new call the row id of a call that is still in flight.
///
/// Every query that searches by key uses `state not in ('done', 'stuck')` instead of `state = 'pending'`. With the
/// latter, the planner might scan the partial index of all pending calls instead of looking up the key.
const FINISH: &str = "
update gateway_calls set state = 'done', last_error = null
 where idempotency_key = any ($1::text[]) and state not in ('done', 'stuck')
returning idempotency_key";

const OLDEST: &str = "
select extract(epoch from now() - first_tried_at)::float8
  from gateway_calls where state = 'pending' and first_tried_at is not null order by first_tried_at limit 1";

const POSTPONE: &str = "
update gateway_calls
   set due_at = clock_timestamp() + $2 * interval '1 millisecond', last_error = $3
 where idempotency_key = $1 and state not in ('done', 'stuck')";

const MARK_STUCK: &str = "update gateway_calls set state = 'stuck', last_error = $2
                      where idempotency_key = $1 and state not in ('done', 'stuck')";

/// Derives a provider call's idempotency key, so that replaying the same events produces the same key. For an
/// authorization, `origin` is the id of the `order.created` event. For the other operations, it is the authorization
/// id. The order id alone would not be unique: if order-service's database were recreated, it would issue the same
/// order ids again.
fn idempotency_key(operation: Operation, order_id: OrderId, origin: Uuid) -> String {
    format!("{}:{order_id}:{origin}", operation.as_str())
}

impl Call {
    pub(crate) fn authorization_id(&self) -> Option<Uuid> {
        self.request["authorization_id"].as_str()?.parse().ok()
    }

    /// Returns a copy of this call with `id` as the authorization id, both in the body and in the idempotency key. A
    /// payment that was rebuilt from Kafka needs this, because its authorization id has to be looked up at the
    /// provider.
    pub(crate) fn with_authorization(&self, id: Uuid) -> Self {
        let mut call =
            Self { idempotency_key: idempotency_key(self.operation, self.order_id, id), ..self.clone() };
        call.request["authorization_id"] = json!(id);
        call
    }
}

/// A provider call that this replica has leased. No other replica takes the call until the lease ends.
pub struct Leased {
    /// The call to send.
    pub call: Call,
    /// True if the provider may have executed the call before a database restore. The payment must then be looked up at
    /// the provider before the call is sent.
    pub(crate) ask_provider: bool,
    /// True if the order was cancelled while this call was pending.
    pub(crate) is_cancelled: bool,
}

/// A new provider call, in the form that [`insert`] stores.
#[derive(serde::Serialize)]
pub(crate) struct NewCall {
    order_id: String,
    operation: &'static str,
    idempotency_key: String,
    request: Json,
    trace: BTreeMap<String, String>,
}

impl NewCall {
    /// Builds the provider call that performs `operation` on `payment`. `cause` is the id of the event that caused the
    /// call.
    pub(crate) fn new(
        payment: &Payment,
        operation: Operation,
        cause: Option<Uuid>,
        trace: &BTreeMap<String, String>,
    ) -> Self {
        let order_id = payment.order_id.to_string();
        let key = idempotency_key(
            operation,
            payment.order_id,
            payment.authorization_id.or(cause).unwrap_or_default(),
        );
        let mut request = json!({
            "reference": order_id,
            "amount_minor": payment.amount_minor,
            "currency": payment.currency,
        });
        match operation {
            Operation::Authorize => request["token"] = json!(payment.token),
            Operation::Capture | Operation::Void | Operation::Refund => {
                request["authorization_id"] = json!(payment.authorization_id);
            }
        }
        Self { order_id, operation: operation.as_str(), idempotency_key: key, request, trace: trace.clone() }
    }
}

/// Stores `calls`, which are due immediately.
pub(crate) async fn insert(tx: &DatabaseTransaction, calls: &[NewCall]) -> Result<(), DbErr> {
    if calls.is_empty() {
        return Ok(());
    }
    tx.execute_raw(statement(INSERT, [json!(calls).into()])).traced("INSERT", "gateway_calls").await.map(drop)
}

/// Deletes the authorization call of each order in `orders`, if the call has never been attempted. Returns the affected
/// orders.
pub(crate) async fn withdraw(tx: &DatabaseTransaction, orders: Vec<String>) -> Result<Vec<OrderId>, DbErr> {
    let rows =
        tx.query_all_raw(statement(WITHDRAW, [orders.into()])).traced("DELETE", "gateway_calls").await?;
    rows.iter().map(order_id).collect()
}

/// Reserves up to `limit` due provider calls for this replica to send. A call that is still unfinished when its lease
/// ends becomes due again.
pub(crate) async fn lease_due(
    db: &DatabaseConnection,
    pick: Pick,
    lease: Duration,
    limit: usize,
    orders: Orders<'_>,
) -> Result<Vec<Leased>, DbErr> {
    let (Orders::Only(listed) | Orders::Except(listed)) = orders;
    let lease = i64::try_from(lease.as_millis()).unwrap_or(i64::MAX);
    let order = match pick {
        Pick::LongestDue => "due_at",
        Pick::Newest => "first_tried_at desc nulls first",
    };
    let early_attempts = if pick == Pick::LongestDue { EARLY_RETRIES } else { 0 };
    let is_due = "state = 'pending' and due_at <= now() and (order_id = any ($3::text[])) = $4
                  and (select restore_check_passed())";
    let sql = format!(
        "
with retries as (
    select id from gateway_calls
     where {is_due} and first_tried_at is not null and attempts <= {early_attempts}
     order by first_tried_at limit $2 for update skip locked),
others as (
    select id from gateway_calls
     where {is_due} and id not in (table retries)
     order by {order} limit $2 - (select count(*) from retries) for update skip locked)
update gateway_calls c
   set attempts = attempts + 1, first_tried_at = coalesce(first_tried_at, clock_timestamp()),
       due_at = clock_timestamp() + $1 * interval '1 millisecond'
  from payments p
 where p.order_id = c.order_id and c.id = any (array(table retries union all table others))
returning c.order_id, operation, idempotency_key, request, trace::text, attempts, p.ask_provider,
          (extract(epoch from clock_timestamp() - first_tried_at) * 1000)::bigint as age_ms,
          p.cancel_requested"
    );
    let values =
        [lease.into(), (limit as i64).into(), texts(listed), matches!(orders, Orders::Only(_)).into()];
    db.query_all_raw(statement(&sql, values)).await?.iter().map(leased).collect()
}

/// Returns the orders of the `limit` calls that have been due the longest, apart from `skipped`.
pub(crate) async fn due_orders(
    db: &DatabaseConnection,
    skipped: &[OrderId],
    limit: usize,
) -> Result<Vec<OrderId>, DbErr> {
    let sql = "
        select order_id from gateway_calls
         where state = 'pending' and due_at <= now() and order_id <> all ($1::text[]) order by due_at limit $2";
    let rows = db.query_all_raw(statement(sql, [texts(skipped), (limit as i64).into()])).await?;
    rows.iter().map(order_id).collect()
}

fn texts(orders: &[OrderId]) -> Value {
    Vec::from_iter(orders.iter().map(ToString::to_string)).into()
}

fn order_id(row: &QueryResult) -> Result<OrderId, DbErr> {
    parse_order_id(&row.try_get::<String>("", "order_id")?)
}

fn leased(row: &QueryResult) -> Result<Leased, DbErr> {
    let text = |column| row.try_get::<String>("", column);
    let operation = text("operation")?;
    let call = Call {
        order_id: order_id(row)?,
        operation: Operation::parse(&operation)
            .ok_or_else(|| DbErr::Type(format!("unknown operation {operation}")))?,
        idempotency_key: text("idempotency_key")?,
        request: row.try_get("", "request")?,
        // Treat an unreadable trace context as empty, so that it cannot stop a payment.
        trace: serde_json::from_str(&text("trace")?).unwrap_or_default(),
        attempts: row.try_get("", "attempts")?,
        age: Duration::from_millis(row.try_get::<i64>("", "age_ms")?.unsigned_abs()),
    };
    Ok(Leased {
        call,
        ask_provider: row.try_get("", "ask_provider")?,
        is_cancelled: row.try_get("", "cancel_requested")?,
    })
}

/// Returns the seconds since the first attempt of the oldest pending call, or 0 if there is none.
pub(crate) async fn oldest_age_s(db: DatabaseConnection) -> Result<f64, DbErr> {
    shop_service::query_seconds(&db, OLDEST).await
}

/// Marks calls as done. Returns the keys of the calls that were still pending.
pub(crate) async fn finish(tx: &DatabaseTransaction, keys: Vec<String>) -> Result<BTreeSet<String>, DbErr> {
    let rows = tx.query_all_raw(statement(FINISH, [keys.into()])).traced("UPDATE", "gateway_calls").await?;
    rows.iter().map(|row| row.try_get("", "idempotency_key")).collect()
}

/// Schedules the call's next attempt after `delay`. `why` is the provider's failure, or `None` if the provider has
/// responded and the response could not be stored.
pub async fn postpone_call(
    db: &DatabaseConnection,
    call: &Call,
    delay: Duration,
    why: Option<&str>,
) -> Result<(), DbErr> {
    let delay = i64::try_from(delay.as_millis()).unwrap_or(i64::MAX);
    let values = [call.idempotency_key.as_str().into(), delay.into(), why.map(str::to_owned).into()];
    db.execute_raw(statement(POSTPONE, values)).await.map(drop)
}

/// Marks the call as stuck, for an operator to resolve. Use this when a retry would get the same unexpected response.
pub(crate) async fn mark_stuck(db: &DatabaseConnection, key: &str, why: &str) -> Result<(), DbErr> {
    db.execute_raw(statement(MARK_STUCK, [key.into(), why.into()])).await.map(drop)
}

/// Marks all pending and stuck provider calls of an order as done.
pub(crate) async fn close_all(tx: &DatabaseTransaction, order_id: OrderId) -> Result<(), DbErr> {
    let sql =
        "update gateway_calls set state = 'done', last_error = null where order_id = $1 and state <> 'done'";
    tx.execute_raw(statement(sql, [order_id.to_string().into()])).await.map(drop)
}

/// Returns whether this service delays a provider call: the call has been due for five seconds without being leased, or
/// its response could not be stored. An attempt that fails at the provider leaves a `last_error`.
pub(crate) async fn is_backlogged(db: &DatabaseConnection) -> Result<bool, DbErr> {
    let sql = "
        select 1 from gateway_calls
         where state = 'pending' and (due_at < now() - interval '5 seconds' or attempts > 1 and last_error is null)
         order by due_at limit 1";
    Ok(db.query_one_raw(statement(sql, [])).await?.is_some())
}

/// Deletes a call that this replica has leased but not sent. Returns false if the call has meanwhile been leased a
/// second time.
pub(crate) async fn withdraw_leased(tx: &DatabaseTransaction, call: &Call) -> Result<bool, DbErr> {
    let sql = "
        delete from gateway_calls where idempotency_key = $1 and state not in ('done', 'stuck') and attempts = 1";
    Ok(tx.execute_raw(statement(sql, [call.idempotency_key.as_str().into()])).await?.rows_affected() > 0)
}
