//! Table `payments`.
#![expect(unreachable_pub, reason = "SeaORM derives public items from the model")]

use std::collections::{BTreeMap, BTreeSet};

use database::TracedStatement;
use events::{OrderCreated, OrderId};
use sea_orm::{DatabaseTransaction, QueryOrder, QuerySelect, entity::prelude::*};
use serde_json::json;
use shop_service::{parse_order_id, statement};

use crate::domain::{Payment, Status};

#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
#[sea_orm(table_name = "payments")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    pub order_id: String,
    pub amount_minor: i64,
    pub currency: String,
    pub token: String,
    pub status: String,
    pub cancel_requested: bool,
    pub authorization_id: Option<Uuid>,
    pub version: i64,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

const UPDATE: &str = "
update payments
   set status = new.status, cancel_requested = new.cancel_requested, authorization_id = new.authorization_id,
       version = new.version, updated_at = now()
  from jsonb_populate_recordset(null::payments, $1) new
 where payments.order_id = new.order_id";

const INSERT: &str = "
insert into payments (order_id, amount_minor, currency, token, status, cancel_requested, version)
select order_id, amount_minor, currency, token, status, cancel_requested, version
  from jsonb_populate_recordset(null::payments, $1)";

pub(crate) type Payments = BTreeMap<OrderId, Payment>;

/// Locks and returns the existing payments of `orders`. Every batch locks them sorted by order id, which prevents
/// deadlocks.
pub(crate) async fn lock(tx: &DatabaseTransaction, orders: BTreeSet<OrderId>) -> Result<Payments, DbErr> {
    let select = Entity::find().filter(Column::OrderId.eq_any(orders.iter().map(ToString::to_string)));
    let rows =
        select.order_by_asc(Column::OrderId).lock_exclusive().all(tx).traced("SELECT", "payments").await?;
    rows.into_iter().map(|row| payment(row).map(|one| (one.order_id, one))).collect()
}

pub(crate) async fn find(db: &impl ConnectionTrait, id: OrderId) -> Result<Option<Payment>, DbErr> {
    Entity::find_by_id(id.to_string()).one(db).await?.map(payment).transpose()
}

/// Stores each payment in `after` that is new or differs from its entry in `before`. `before` must be the result of
/// [`lock`].
pub(crate) async fn save(tx: &DatabaseTransaction, before: &Payments, after: &Payments) -> Result<(), DbErr> {
    let (changed, new): (Vec<&Payment>, Vec<&Payment>) = after
        .values()
        .filter(|payment| before.get(&payment.order_id) != Some(payment))
        .partition(|payment| before.contains_key(&payment.order_id));
    for (operation, sql, payments) in [("UPDATE", UPDATE, changed), ("INSERT", INSERT, new)] {
        if !payments.is_empty() {
            let rows: Json = payments.into_iter().map(row).collect();
            tx.execute_raw(statement(sql, [rows.into()])).traced(operation, "payments").await?;
        }
    }
    Ok(())
}

fn row(payment: &Payment) -> Json {
    json!({
        "order_id": payment.order_id.to_string(),
        "amount_minor": payment.amount_minor,
        "currency": payment.currency,
        "token": payment.token,
        "status": payment.status.as_str(),
        "cancel_requested": payment.cancel_requested,
        "authorization_id": payment.authorization_id,
        "version": payment.version,
    })
}

fn payment(row: Model) -> Result<Payment, DbErr> {
    let order_id = parse_order_id(&row.order_id)?;
    let unknown = || DbErr::Type(format!("{order_id} has the unknown status {}", row.status));

    Ok(Payment {
        order_id,
        amount_minor: row.amount_minor,
        status: Status::parse(&row.status).ok_or_else(unknown)?,
        currency: row.currency,
        token: row.token,
        cancel_requested: row.cancel_requested,
        authorization_id: row.authorization_id,
        version: row.version,
    })
}

/// Sets the flag `ask_provider` on the payments of `orders`. Before the service sends a call for a flagged payment, it
/// queries the provider for the payment's state. If `orders` is `None`, sets the flag on every payment with a pending
/// provider call.
pub(crate) async fn force_lookup(tx: &DatabaseTransaction, orders: Option<Vec<String>>) -> Result<(), DbErr> {
    let sql = "
        update payments set ask_provider = true
         where not ask_provider
           and order_id = any (coalesce($1, array(select order_id from gateway_calls where state = 'pending')))";
    tx.execute_raw(statement(sql, [orders.into()])).await.map(drop)
}

/// Copies the amount, currency and token from `orders` to the payments that were rebuilt from Kafka. The payment events
/// that they were rebuilt from contain no token, and some contain no amount or currency.
pub(crate) async fn fill_in_from_orders(
    tx: &DatabaseTransaction,
    orders: &[&OrderCreated],
) -> Result<(), DbErr> {
    let sql = "
        update payments p set amount_minor = o.amount_minor, currency = o.currency, token = o.token
          from unnest($1::text[], $2::bigint[], $3::text[], $4::text[]) as o(order_id, amount_minor, currency, token)
         where p.order_id = o.order_id and p.ask_provider and p.token = ''
           and p.amount_minor in (0, o.amount_minor) and p.status <> 'cancelled'";
    let texts =
        |field: fn(&OrderCreated) -> String| orders.iter().map(|order| field(order)).collect::<Vec<_>>();
    let values = [
        texts(|order| order.order_id.to_string()).into(),
        orders.iter().map(|order| order.total_minor).collect::<Vec<_>>().into(),
        texts(|order| order.currency.as_str().to_owned()).into(),
        texts(|order| order.payment_token.as_str().to_owned()).into(),
    ];
    tx.execute_raw(statement(sql, values)).await.map(drop)
}
