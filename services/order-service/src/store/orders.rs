//! Table `orders`.

use std::{collections::BTreeMap, time::Duration};

use events::{CancelReason, OrderId, OrderLine, Sku};
use sea_orm::{QueryOrder, QuerySelect, entity::prelude::*};
use telemetry::spans;
use time::OffsetDateTime;
use tracing::Instrument;

use crate::domain::{Order, OrderStatus, PaymentAnswer, PricedOrder, Saga, StockAnswer};

use super::{order_lines, statement};

#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
#[sea_orm(table_name = "orders")]
pub struct Model {
    #[sea_orm(primary_key)]
    pub id: i64,
    pub customer: String,
    pub status: String,
    pub total_minor: i64,
    pub currency: String,
    pub version: i64,
    pub idempotency_key: String,
    pub request_fingerprint: Vec<u8>,
    pub created_at: TimeDateTimeWithTimeZone,
    pub stock: String,
    pub payment: String,
    pub cancel_reason: Option<String>,
    pub answer_due_at: TimeDateTimeWithTimeZone,
    pub trace: Json,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {
    #[sea_orm(has_many = "super::order_lines::Entity")]
    Lines,
}

impl Related<order_lines::Entity> for Entity {
    fn to() -> RelationDef {
        Relation::Lines.def()
    }
}

impl ActiveModelBehavior for ActiveModel {}

/// The deadline comes from the database's clock, which is also the clock that expires orders.
/// `not exists` keeps a repeated request from using up an order number.
const INSERT: &str = "
    with placed as (
        insert into orders (customer, status, total_minor, currency, version, idempotency_key, request_fingerprint,
                            answer_due_at, trace, recovered)
        select $1, 'pending', $2, $3, 1, $4, $5, now() + make_interval(secs => $6), $7, false
         where not exists (select from orders where idempotency_key = $4)
            on conflict (idempotency_key) do nothing
        returning id, created_at),
    lines as (
        insert into order_lines (order_id, position, sku, quantity, unit_price_minor)
        select placed.id, line.position, line.sku, line.quantity, line.unit_price_minor
          from placed,
               unnest($8::text[], $9::integer[], $10::bigint[]) with ordinality
               as line(sku, quantity, unit_price_minor, position))
    select id, created_at from placed";

/// How a new order is kept, beside what it says.
pub(crate) struct Placing<'a> {
    pub(crate) key: &'a str,
    pub(crate) fingerprint: &'a [u8],
    pub(crate) answer_timeout: Duration,
    pub(crate) trace: &'a BTreeMap<String, String>,
}

/// Stores an order and its lines. Returns `None` if the idempotency key is taken, after waiting for any transaction that
/// is about to take it.
pub(crate) async fn insert(
    tx: &impl ConnectionTrait,
    order: &PricedOrder,
    placing: &Placing<'_>,
) -> Result<Option<(OrderId, OffsetDateTime)>, DbErr> {
    let trace = serde_json::to_value(placing.trace).map_err(|error| DbErr::Json(error.to_string()))?;
    let values = [
        order.customer.clone().into(),
        order.total_minor.into(),
        order.currency.clone().into(),
        placing.key.into(),
        placing.fingerprint.into(),
        placing.answer_timeout.as_secs_f64().into(),
        trace.into(),
        order.lines.iter().map(|line| line.sku.0.clone()).collect::<Vec<_>>().into(),
        order.lines.iter().map(|line| line.quantity).collect::<Vec<_>>().into(),
        order.lines.iter().map(|line| line.unit_price_minor).collect::<Vec<_>>().into(),
    ];
    let inserted =
        tx.query_one_raw(statement(INSERT, values)).instrument(spans::statement("INSERT", "orders")).await?;
    inserted.map(|row| Ok((OrderId(row.try_get("", "id")?), row.try_get("", "created_at")?))).transpose()
}

/// The order that was placed under `key`, with the fingerprint of its request.
pub(crate) async fn find_by_key(
    db: &impl ConnectionTrait,
    key: &str,
) -> Result<Option<(Order, Vec<u8>)>, DbErr> {
    let Some(row) = Entity::find().filter(Column::IdempotencyKey.eq(key)).one(db).await? else {
        return Ok(None);
    };
    let fingerprint = row.request_fingerprint.clone();
    Ok(with_lines(db, vec![row]).await?.pop().map(|order| (order, fingerprint)))
}

/// One order.
pub(crate) async fn find(db: &impl ConnectionTrait, id: OrderId) -> Result<Option<Order>, DbErr> {
    let rows = Entity::find_by_id(id.0).all(db).await?;
    Ok(with_lines(db, rows).await?.pop())
}

pub(crate) async fn versions(
    db: &impl ConnectionTrait,
    ids: Vec<i64>,
) -> Result<BTreeMap<OrderId, i64>, DbErr> {
    let sql = "select id, version from orders where id = any ($1::bigint[])";
    let rows = db.query_all_raw(statement(sql, [ids.into()])).await?;
    rows.iter().map(|row| Ok((OrderId(row.try_get("", "id")?), row.try_get("", "version")?))).collect()
}

/// Orders with ids below `before`, newest first.
pub(crate) async fn list(
    db: &impl ConnectionTrait,
    customer: Option<&str>,
    before: Option<OrderId>,
    limit: u64,
) -> Result<Vec<Order>, DbErr> {
    let mut query = Entity::find().order_by_desc(Column::Id).limit(limit);
    if let Some(customer) = customer {
        query = query.filter(Column::Customer.eq(customer));
    }
    if let Some(before) = before {
        query = query.filter(Column::Id.lt(before.0));
    }
    let rows = query.all(db).await?;
    with_lines(db, rows).await
}

async fn with_lines(db: &impl ConnectionTrait, rows: Vec<Model>) -> Result<Vec<Order>, DbErr> {
    let ids: Vec<i64> = rows.iter().map(|row| row.id).collect();
    let lines = order_lines::Entity::find()
        .filter(order_lines::Column::OrderId.is_in(ids))
        .order_by_asc(order_lines::Column::OrderId)
        .order_by_asc(order_lines::Column::Position)
        .all(db)
        .await?;
    rows.into_iter()
        .map(|row| {
            let lines = lines
                .iter()
                .filter(|line| line.order_id == row.id)
                .map(|line| OrderLine {
                    sku: Sku(line.sku.clone()),
                    quantity: line.quantity,
                    unit_price_minor: line.unit_price_minor,
                })
                .collect();
            order(row, lines)
        })
        .collect()
}

fn order(row: Model, lines: Vec<OrderLine>) -> Result<Order, DbErr> {
    let unknown =
        |what: &str, found: &str| DbErr::Type(format!("order {} has the unknown {what} {found}", row.id));
    let reason = row.cancel_reason.as_deref();
    let saga = Saga {
        order_id: OrderId(row.id),
        total_minor: row.total_minor,
        currency: row.currency,
        status: OrderStatus::parse(&row.status).ok_or_else(|| unknown("status", &row.status))?,
        stock: StockAnswer::parse(&row.stock).ok_or_else(|| unknown("stock", &row.stock))?,
        payment: PaymentAnswer::parse(&row.payment).ok_or_else(|| unknown("payment", &row.payment))?,
        cancel_reason: reason
            .map(|reason| CancelReason::parse(reason).ok_or_else(|| unknown("cancel reason", reason)))
            .transpose()?,
        version: row.version,
    };
    Ok(Order { saga, customer: row.customer, lines, created_at: row.created_at })
}
