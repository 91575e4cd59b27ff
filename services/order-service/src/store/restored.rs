//! Queries for rebuilding orders after a restore.

use std::time::Duration;

use events::{Envelope, OrderCreated, OrderId};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};
use serde_json::json;
use shop_service::internal::statement;

/// Recreates an order that was lost in a database restore. The order and its lines come from the `order.created` event.
/// Events carry no personal data, so the customer is unknown.
pub(crate) async fn insert(
    tx: &DatabaseTransaction,
    envelope: &Envelope,
    order: &OrderCreated,
    answer_timeout: Duration,
) -> Result<(), DbErr> {
    let sql = "
        with restored as (
            insert into orders (id, customer, status, total_minor, currency, version, idempotency_key,
                                request_fingerprint, answer_due_at, trace, recovered)
            overriding system value
            values ($1, '(unknown)', 'pending', $2, $3, 1, 'recovered ' || $1, '',
                    now() + make_interval(secs => $4), $5, true))
        insert into order_lines (order_id, position, sku, quantity, unit_price_minor)
        select $1, position, line->>'sku', (line->'quantity')::integer, (line->'unit_price_minor')::bigint
          from jsonb_array_elements($6) with ordinality as lines(line, position)";
    let values = [
        order.order_id.0.into(),
        order.total_minor.into(),
        order.currency.as_str().into(),
        answer_timeout.as_secs_f64().into(),
        json!(envelope.trace).into(),
        json!(order.lines).into(),
    ];
    tx.execute_raw(statement(sql, values)).await.map(drop)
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
