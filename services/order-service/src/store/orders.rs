//! Table `orders`.
#![expect(unreachable_pub, reason = "SeaORM derives public items from the model")]

use std::{collections::BTreeMap, time::Duration};

use database::TracedStatement;
use events::{OrderId, OrderLine, Sku};
use sea_orm::{QueryOrder, QuerySelect, TransactionTrait, entity::prelude::*};
use shop_service::statement;
use time::OffsetDateTime;

use crate::domain::{Order, PricedOrder};

use super::{order_lines, sagas::SagaColumns};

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
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

/// Inserts a batch of orders and their lines. The deadline `answer_due_at` comes from the database's clock, because the
/// query for overdue orders uses that clock too. The `not exists` clause filters out repeated requests. With
/// `on conflict` alone, each repeated request would waste a value of the order id sequence. The orders are inserted
/// sorted by idempotency key, so that two batches cannot deadlock.
///
/// `restore` is a part of this statement to save a round trip. `restored::is_undecided` explains its condition. It sees
/// `order_numbering` as it was before the statement's trigger.
const INSERT: &str = "
    with restore as (
        select exists (select from restore_check
                        where incarnation is distinct from database_incarnation()
                          and (data_lost or not exists (select from order_numbering n
                                                         where n.incarnation = database_incarnation())))
               as is_pending),
    new as (
        select *
          from jsonb_to_recordset($1)
               as (key text, customer text, total_minor bigint, currency text, lines jsonb, trace jsonb, position int)),
    placed as (
        insert into orders (customer, status, total_minor, currency, version, idempotency_key, request_fingerprint,
                            answer_due_at, trace, recovered)
        select customer, 'pending', total_minor, currency, 1, key, ($2::bytea[])[position],
               now() + make_interval(secs => $3), trace, false
          from new
         where not (select is_pending from restore) and not exists (select from orders where idempotency_key = key)
         order by key
            on conflict (idempotency_key) do nothing
        returning id, created_at, idempotency_key as key),
    lines as (
        insert into order_lines (order_id, position, sku, quantity, unit_price_minor)
        select id, number, line ->> 'sku', (line -> 'quantity')::integer, (line -> 'unit_price_minor')::bigint
          from placed join new using (key), jsonb_array_elements(new.lines) with ordinality as lines(line, number))
    select is_pending, id, created_at, key from restore left join placed on true";

/// An order to insert.
pub(crate) struct Placing<'a> {
    pub(crate) order: PricedOrder<'a>,
    pub(crate) key: &'a str,
    pub(crate) trace: &'a BTreeMap<String, String>,
}

/// The values that the database has chosen for a new order.
pub(crate) struct Inserted {
    pub(crate) id: OrderId,
    pub(crate) created_at: OffsetDateTime,
}

/// Stores `orders` and their lines, and returns them by idempotency key. The keys must be distinct. Skips an order
/// whose key is already in use. If an uncommitted transaction has inserted the same key, waits for that one first.
///
/// Returns `None` while the database may lack orders that Kafka has. The caller must then roll back, or the trigger's
/// change to `order_numbering` would admit later orders.
pub(crate) async fn insert(
    tx: &impl ConnectionTrait,
    orders: &[Placing<'_>],
    answer_timeout: Duration,
) -> Result<Option<BTreeMap<String, Inserted>>, DbErr> {
    let rows = (1..).zip(orders).map(|(position, Placing { order, key, trace })| {
        serde_json::json!({
            "key": key, "customer": order.request.customer(), "total_minor": order.total_minor,
            "currency": order.currency, "lines": order.lines, "trace": trace, "position": position,
        })
    });
    let fingerprints: Vec<Vec<u8>> =
        orders.iter().map(|placing| placing.order.request.fingerprint()).collect();
    let values = [rows.collect::<Json>().into(), fingerprints.into(), answer_timeout.as_secs_f64().into()];

    let mut inserted = BTreeMap::new();
    for row in tx.query_all_raw(statement(INSERT, values)).traced("INSERT", "orders").await? {
        if row.try_get::<bool>("", "is_pending")? {
            return Ok(None);
        }
        if let Some(key) = row.try_get::<Option<String>>("", "key")? {
            let id = OrderId(row.try_get("", "id")?);
            inserted.insert(key, Inserted { id, created_at: row.try_get("", "created_at")? });
        }
    }
    Ok(Some(inserted))
}

/// Returns the order with the idempotency key `key`, and the fingerprint of its request.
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

pub(crate) async fn find(db: &impl ConnectionTrait, id: OrderId) -> Result<Option<Order>, DbErr> {
    let rows = Entity::find_by_id(id.0).all(db).await?;
    Ok(with_lines(db, rows).await?.pop())
}

pub(crate) async fn versions(
    db: &impl ConnectionTrait,
    ids: Vec<i64>,
) -> Result<BTreeMap<OrderId, i64>, DbErr> {
    let select = Entity::find().select_only().columns([Column::Id, Column::Version]);
    let rows: Vec<(i64, i64)> = select.filter(Column::Id.eq_any(ids)).into_tuple().all(db).await?;
    Ok(rows.into_iter().map(|(id, version)| (OrderId(id), version)).collect())
}

/// Returns up to `limit` orders with ids below `before`, newest first.
pub(crate) async fn list(
    db: &DatabaseConnection,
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
    // Force a custom plan, because a generic plan could scan the whole table for a customer with only a few orders.
    let tx = db.begin().await?;
    tx.execute_unprepared("set local plan_cache_mode = force_custom_plan").await?;
    let orders = with_lines(&tx, query.all(&tx).await?).await?;
    tx.commit().await?;
    Ok(orders)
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
    let Model { id, total_minor, currency, status, stock, payment, cancel_reason, version, .. } = row;
    let saga =
        SagaColumns { id, total_minor, currency, status, stock, payment, cancel_reason, version }.parse()?;
    Ok(Order { saga, customer: row.customer, lines, created_at: row.created_at })
}
