//! Reads and writes each order's state (its `Saga`) in table `orders`. Also records the state transitions in table
//! `order_history`.

use std::collections::{BTreeMap, BTreeSet};

use database::TracedStatement;
use events::{CancelReason, OrderId};
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbErr, FromQueryResult, QueryResult, Value,
};
use shop_service::statement;
use uuid::Uuid;

use crate::domain::{OrderStatus, PaymentAnswer, Saga, Step, StockAnswer};

const LOCK: &str = "
select id, total_minor, currency, status, stock, payment, cancel_reason, version, trace::text,
       extract(epoch from clock_timestamp() - created_at)::float8 as age_s
  from orders where id = any ($1::bigint[]) order by id for update";

/// Locks overdue pending orders, and skips the rows that another transaction has locked. The query never waits, so it
/// cannot deadlock and need not lock in id order. It sorts by `answer_due_at`, so that the planner uses that column's
/// index instead of scanning all orders.
const LOCK_OVERDUE: &str = "
select id, total_minor, currency, status, stock, payment, cancel_reason, version, trace::text,
       extract(epoch from clock_timestamp() - created_at)::float8 as age_s
  from orders where status = 'pending' and answer_due_at < now() and id <> all ($3::bigint[])
       and (answer_due_at < (select flowing_at from pipeline_probe)
                and not exists (select from deadline_extensions where order_id = id)
            or created_at <= now() - make_interval(secs => $2))
 order by answer_due_at limit $1 for update skip locked";

const SAVE: &str = "
update orders
   set status = s.status, stock = s.stock, payment = s.payment, version = s.version,
       cancel_reason = nullif(s.cancel_reason, '')
  from unnest($1::bigint[], $2::text[], $3::text[], $4::text[], $5::bigint[], $6::text[])
       as s(id, status, stock, payment, version, cancel_reason)
 where orders.id = s.id";

const INSERT_HISTORY: &str = "
insert into order_history (order_id, version, from_status, to_status, cause, event_id)
select h.order_id, h.version, h.from_status, h.to_status, h.cause, nullif(h.event_id, '')::uuid
  from unnest($1::bigint[], $2::bigint[], $3::text[], $4::text[], $5::text[], $6::text[])
       as h(order_id, version, from_status, to_status, cause, event_id)";

/// Returns the age in seconds of the oldest pending or confirmed order. It needs one index lookup for each status.
/// Pending orders are indexed by their deadline, `answer_due_at`. That index also sorts them by age, because the
/// deadline is a fixed time after an order's creation. The result is approximate if deadlines were extended after an
/// outage.
const OLDEST_OPEN: &str = "
select greatest(
       (select extract(epoch from now() - created_at) from orders
         where status = 'pending' order by answer_due_at limit 1),
       (select extract(epoch from now() - created_at) from orders
         where status = 'confirmed' order by created_at limit 1),
       0)::float8";

/// The state of an order whose row is locked, with the order's trace context and its age in seconds.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Locked {
    pub(crate) saga: Saga,
    pub(crate) trace: BTreeMap<String, String>,
    pub(crate) age_s: f64,
}

/// The columns of `orders` that hold a [`Saga`].
#[derive(FromQueryResult)]
pub(super) struct SagaColumns {
    pub(super) id: i64,
    pub(super) total_minor: i64,
    pub(super) currency: String,
    pub(super) status: String,
    pub(super) stock: String,
    pub(super) payment: String,
    pub(super) cancel_reason: Option<String>,
    pub(super) version: i64,
}

impl SagaColumns {
    pub(super) fn parse(self) -> Result<Saga, DbErr> {
        let Self { id, total_minor, currency, status, stock, payment, cancel_reason, version } = self;
        let order_id = OrderId(id);
        let unknown =
            |what: &str, found: &str| DbErr::Type(format!("{order_id} has the unknown {what} {found}"));

        Ok(Saga {
            order_id,
            total_minor,
            currency,
            status: OrderStatus::parse(&status).ok_or_else(|| unknown("status", &status))?,
            stock: StockAnswer::parse(&stock).ok_or_else(|| unknown("stock", &stock))?,
            payment: PaymentAnswer::parse(&payment).ok_or_else(|| unknown("payment", &payment))?,
            cancel_reason: cancel_reason
                .map(|reason| CancelReason::parse(&reason).ok_or_else(|| unknown("cancel reason", &reason)))
                .transpose()?,
            version,
        })
    }
}

/// A row of `order_history`: one transition and its cause.
pub(crate) struct HistoryRow<'a> {
    pub(crate) step: &'a Step,
    pub(crate) order_id: OrderId,
    pub(crate) cause: String,
    pub(crate) event_id: Option<Uuid>,
}

/// Locks and returns the orders with the given ids, in id order. Ids that do not exist are left out.
pub(crate) async fn lock(
    tx: &DatabaseTransaction,
    orders: BTreeSet<OrderId>,
) -> Result<BTreeMap<OrderId, Locked>, DbErr> {
    let ids = super::ids(&Vec::from_iter(orders));
    let rows = tx.query_all_raw(statement(LOCK, [ids])).traced("SELECT", "orders").await?;
    rows.iter().map(read_locked).collect()
}

/// Locks up to `limit` pending orders that are past their deadline, apart from `skipped`. While events are not flowing,
/// or an order's deadline awaits its extension, the order is skipped until its age reaches `max_wait`.
pub(crate) async fn lock_overdue(
    tx: &DatabaseTransaction,
    limit: i64,
    max_wait: std::time::Duration,
    skipped: &[OrderId],
) -> Result<BTreeMap<OrderId, Locked>, DbErr> {
    let values = [limit.into(), max_wait.as_secs_f64().into(), super::ids(skipped)];
    let rows = tx.query_all_raw(statement(LOCK_OVERDUE, values)).await?;
    rows.iter().map(read_locked).collect()
}

/// Returns the age in seconds of the oldest open order, or 0 if there is none.
pub(crate) async fn oldest_open_age_s(db: DatabaseConnection) -> Result<f64, DbErr> {
    shop_service::query_seconds(&db, OLDEST_OPEN).await
}

/// Writes the states in `sagas` to table `orders`. The caller must have locked their rows.
pub(crate) async fn save(tx: &DatabaseTransaction, sagas: Vec<&Saga>) -> Result<(), DbErr> {
    if sagas.is_empty() {
        return Ok(());
    }
    let ids: Vec<i64> = sagas.iter().map(|saga| saga.order_id.0).collect();
    let statuses: Vec<String> = sagas.iter().map(|saga| saga.status.as_str().to_owned()).collect();
    let stocks: Vec<String> = sagas.iter().map(|saga| saga.stock.as_str().to_owned()).collect();
    let payments: Vec<String> = sagas.iter().map(|saga| saga.payment.as_str().to_owned()).collect();
    let versions: Vec<i64> = sagas.iter().map(|saga| saga.version).collect();
    // sea-orm cannot bind an array with nulls, so an empty string represents null.
    let reasons: Vec<String> = sagas
        .iter()
        .map(|saga| saga.cancel_reason.map(|reason| reason.as_str().to_owned()).unwrap_or_default())
        .collect();
    let values: [Value; 6] =
        [ids.into(), statuses.into(), stocks.into(), payments.into(), versions.into(), reasons.into()];
    tx.execute_raw(statement(SAVE, values)).traced("UPDATE", "orders").await.map(drop)
}

pub(crate) async fn insert_history(tx: &DatabaseTransaction, rows: &[HistoryRow<'_>]) -> Result<(), DbErr> {
    if rows.is_empty() {
        return Ok(());
    }
    let orders: Vec<i64> = rows.iter().map(|one| one.order_id.0).collect();
    let versions: Vec<i64> = rows.iter().map(|one| one.step.version).collect();
    let from: Vec<String> = rows.iter().map(|one| one.step.from.as_str().to_owned()).collect();
    let to: Vec<String> = rows.iter().map(|one| one.step.to.as_str().to_owned()).collect();
    let causes: Vec<String> = rows.iter().map(|one| one.cause.clone()).collect();
    let events: Vec<String> =
        rows.iter().map(|one| one.event_id.map(|id| id.to_string()).unwrap_or_default()).collect();
    let values: [Value; 6] =
        [orders.into(), versions.into(), from.into(), to.into(), causes.into(), events.into()];
    tx.execute_raw(statement(INSERT_HISTORY, values)).traced("INSERT", "order_history").await.map(drop)
}

fn read_locked(row: &QueryResult) -> Result<(OrderId, Locked), DbErr> {
    let saga = SagaColumns::from_query_result(row, "")?.parse()?;
    // Treat an unreadable trace context as empty, so that a tracing problem cannot block the order. This should never
    // happen, because only this service writes the column.
    let trace = serde_json::from_str(&row.try_get::<String>("", "trace")?).unwrap_or_default();
    Ok((saga.order_id, Locked { saga, trace, age_s: row.try_get("", "age_s")? }))
}
