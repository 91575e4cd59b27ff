//! Tables `reservations` and `reservation_lines`.

use std::collections::BTreeSet;

use database::TracedStatement;
use events::{OrderId, ReservedLine, Sku};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr, SqlErr, Value};
use shop_service::{parse_order_id, statement};

use crate::domain::{Reservation, Reservations, Status};

const LOCK: &str = "
select order_id, status, version from reservations where order_id = any ($1::text[]) order by order_id for update";

const FIND_LINES: &str = "
select order_id, sku, quantity from reservation_lines where order_id = any ($1::text[]) order by order_id, sku";

const INSERT: &str = "
insert into reservations (order_id, status, version)
select r.order_id, r.status, r.version
  from unnest($1::text[], $2::text[], $3::bigint[]) with ordinality as r(order_id, status, version, position)
 order by r.position";

const SAVE: &str = "
update reservations
   set status = r.status, version = r.version
  from unnest($1::text[], $2::text[], $3::bigint[]) as r(order_id, status, version)
 where reservations.order_id = r.order_id";

const SAVE_LINES: &str = "
insert into reservation_lines (order_id, sku, quantity)
select * from unnest($1::text[], $2::text[], $3::integer[])";

/// Locks and returns the existing reservations of `orders`. Every batch locks them sorted by order id, which prevents
/// deadlocks.
pub(crate) async fn lock(tx: &DatabaseTransaction, orders: BTreeSet<OrderId>) -> Result<Reservations, DbErr> {
    let ids: Vec<String> = orders.iter().map(ToString::to_string).collect();
    let mut found = Reservations::new();
    for row in tx.query_all_raw(statement(LOCK, [ids.into()])).traced("SELECT", "reservations").await? {
        let order_id = parse_order_id(&row.try_get::<String>("", "order_id")?)?;
        let status: String = row.try_get("", "status")?;
        let status = Status::parse(&status)
            .ok_or_else(|| DbErr::Type(format!("{order_id} has the unknown status {status}")))?;
        let version = row.try_get("", "version")?;
        found.insert(order_id, Reservation { order_id, status, version, lines: Vec::new() });
    }
    if found.is_empty() {
        return Ok(found);
    }
    let ids: Vec<String> = found.keys().map(ToString::to_string).collect();
    for row in
        tx.query_all_raw(statement(FIND_LINES, [ids.into()])).traced("SELECT", "reservation_lines").await?
    {
        let order_id = parse_order_id(&row.try_get::<String>("", "order_id")?)?;
        if let Some(reservation) = found.get_mut(&order_id) {
            let (sku, quantity) = (Sku(row.try_get("", "sku")?), row.try_get("", "quantity")?);
            reservation.lines.push(ReservedLine { sku, quantity });
        }
    }
    Ok(found)
}

/// Stores each reservation in `after` that is new or differs from its entry in `before`. `before` must be the result of
/// [`lock`]. Returns false if another transaction has inserted one of the new reservations meanwhile. The caller must
/// then roll back.
pub(crate) async fn save(
    tx: &DatabaseTransaction,
    before: &Reservations,
    after: &Reservations,
) -> Result<bool, DbErr> {
    let changed = |now: &&Reservation| now.status != Status::New && before.get(&now.order_id) != Some(now);
    let (known, new): (Vec<&Reservation>, Vec<&Reservation>) =
        after.values().filter(changed).partition(|now| before.contains_key(&now.order_id));
    if !known.is_empty() {
        tx.execute_raw(statement(SAVE, columns(&known))).traced("UPDATE", "reservations").await?;
    }
    if !new.is_empty() {
        match tx.execute_raw(statement(INSERT, columns(&new))).traced("INSERT", "reservations").await {
            Ok(_) => {}
            // Catching the unique violation is cheaper than ON CONFLICT DO NOTHING, which looks up each row before
            // inserting it.
            Err(error) if is_existing_order(&error) => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    let (mut order_ids, mut skus, mut quantities) = (Vec::new(), Vec::new(), Vec::new());
    for now in known.into_iter().chain(new) {
        for line in
            now.lines.iter().filter(|_| before.get(&now.order_id).is_none_or(|old| old.lines.is_empty()))
        {
            order_ids.push(now.order_id.to_string());
            skus.push(line.sku.0.clone());
            quantities.push(line.quantity);
        }
    }
    if !order_ids.is_empty() {
        tx.execute_raw(statement(SAVE_LINES, [order_ids.into(), skus.into(), quantities.into()]))
            .traced("INSERT", "reservation_lines")
            .await?;
    }
    Ok(true)
}

/// Checks the constraint's name, because a retry would not fix the violation of any other unique constraint.
fn is_existing_order(error: &DbErr) -> bool {
    matches!(error.sql_err(), Some(SqlErr::UniqueConstraintViolation(message)) if message.contains("reservations_pkey"))
}

fn columns(reservations: &[&Reservation]) -> [Value; 3] {
    let ids: Vec<String> = reservations.iter().map(|one| one.order_id.to_string()).collect();
    let statuses: Vec<String> = reservations.iter().map(|one| one.status.as_str().to_owned()).collect();
    let versions: Vec<i64> = reservations.iter().map(|one| one.version).collect();
    [ids.into(), statuses.into(), versions.into()]
}
