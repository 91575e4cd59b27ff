//! Queries for rebuilding orders after a restore.

use std::{collections::BTreeSet, time::Duration};

use events::{Envelope, OrderCreated, OrderId};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};
use serde_json::json;
use shop_service::statement;

use crate::domain::NewOrder;

/// Recreates an order that was lost in a database restore, from its `order.created` event. Stores it under the
/// idempotency key `key`. Returns false, and stores nothing, if another order has that key.
pub(crate) async fn insert(
    tx: &DatabaseTransaction,
    envelope: &Envelope,
    order: &OrderCreated,
    key: &str,
    answer_timeout: Duration,
) -> Result<bool, DbErr> {
    let sql = "
        with restored as (
            insert into orders (id, customer, status, total_minor, currency, version, idempotency_key,
                                request_fingerprint, answer_due_at, trace, recovered)
            overriding system value
            values ($1, $2, 'pending', $3, $4, 1, $5, $6, now() + make_interval(secs => $7), $8, true)
                on conflict (idempotency_key) do nothing
            returning id),
        lines as (
            insert into order_lines (order_id, position, sku, quantity, unit_price_minor)
            select id, position, line->>'sku', (line->'quantity')::integer, (line->'unit_price_minor')::bigint
              from restored, jsonb_array_elements($9) with ordinality as lines(line, position))
        select id from restored";
    let request = NewOrder::from_event(order);
    let values = [
        order.order_id.0.into(),
        request.as_ref().map_or("(unknown)", NewOrder::customer).into(),
        order.total_minor.into(),
        order.currency.as_str().into(),
        key.into(),
        request.as_ref().map(NewOrder::fingerprint).unwrap_or_default().into(),
        answer_timeout.as_secs_f64().into(),
        json!(envelope.trace).into(),
        json!(order.lines).into(),
    ];
    Ok(tx.query_one_raw(statement(sql, values)).await?.is_some())
}

/// Gives the idempotency key `key` to order `first`, and marks order `repeat` for [`pending_repeats`]. The mark
/// replaces the order's key. No client can send it, because it has a space.
pub(crate) async fn mark_repeat(
    tx: &DatabaseTransaction,
    repeat: OrderId,
    first: OrderId,
    key: &str,
) -> Result<(), DbErr> {
    // One statement for both orders could violate the unique constraint, which Postgres checks after each row.
    let sql = "update orders set idempotency_key = $2 where id = $1";
    tx.execute_raw(statement(sql, [repeat.0.into(), format!("repeat {}", repeat.0).into()])).await?;
    tx.execute_raw(statement(sql, [first.0.into(), key.into()])).await.map(drop)
}

/// Returns the pending orders that [`mark_repeat`] has marked.
pub(crate) async fn pending_repeats(tx: &DatabaseTransaction) -> Result<BTreeSet<OrderId>, DbErr> {
    let sql = "select id from orders where status = 'pending' and idempotency_key = 'repeat ' || id";
    let rows = tx.query_all_raw(statement(sql, [])).await?;
    rows.iter().map(|row| row.try_get("", "id").map(OrderId)).collect()
}

/// Returns whether it is still unknown if the database has lost orders. That state begins with a restart or restore. It
/// ends when the restore check passes or recovers an order, or with [`update_numbering`].
pub(crate) async fn is_undecided(db: &impl ConnectionTrait) -> Result<bool, DbErr> {
    let sql = "
        select 1 from restore_check
         where incarnation is distinct from database_incarnation() and not data_lost
           and not exists (select from order_numbering n where n.incarnation = database_incarnation())";
    Ok(db.query_one_raw(statement(sql, [])).await?.is_some())
}

/// Returns whether the outbox has an `order.created` row from the transaction that inserted order `id`. An order that
/// was rebuilt from Kafka has no such row.
pub(crate) async fn has_own_event(tx: &DatabaseTransaction, id: OrderId) -> Result<bool, DbErr> {
    let sql = "
        select 1 from outbox
         where aggregate_id = $2 and event_type = 'order.created'
           and created_at = (select created_at from orders where id = $1)";
    Ok(tx.query_one_raw(statement(sql, [id.0.into(), id.to_string().into()])).await?.is_some())
}

/// Makes sure that no order id is issued twice. Call this after the database has been checked for lost transactions. If
/// data was lost, it advances the id sequence past every id that may have been issued. If Postgres only restarted and
/// lost no data, the ids continue without a gap.
pub(crate) async fn update_numbering(tx: &DatabaseTransaction, data_lost: bool) -> Result<(), DbErr> {
    let resume = "
        update order_numbering set incarnation = database_incarnation()
         where split_part(incarnation, '@', 1) = split_part(database_incarnation(), '@', 1)";
    tx.execute_unprepared("lock table order_numbering in exclusive mode").await?;
    tx.execute_unprepared(if data_lost { "select skip_order_numbers()" } else { resume }).await.map(drop)
}
