//! Checks that the order database has every order for which a client received a successful response. No other check
//! detects an order that was lost together with all of its events.

use serde::{Deserialize, Serialize};

use super::{Finding, invariants::MAX_EXAMPLES};
use crate::{
    Result,
    shop::{ORDERS, Servers},
};

const MISSING: &str = "
    select name from unnest($1::text[], $2::text[]) as acknowledged (name, key)
     where not exists (select from orders where idempotency_key = key and 'order-' || id = name)";

/// An order that a client placed, and for which it received a successful response.
#[derive(Serialize, Deserialize)]
pub struct Acknowledged {
    /// The order id in the response.
    pub order_id: String,
    /// The idempotency key in the request.
    pub idempotency_key: String,
    /// The time from the first attempt to the response.
    pub waited_ms: u64,
}

/// Checks that the database has each of the `orders`, with the same order id and idempotency key.
pub async fn check_acknowledged(servers: &Servers, orders: &[Acknowledged]) -> Result<Finding> {
    let (names, keys): (Vec<_>, Vec<_>) =
        orders.iter().map(|one| (&one.order_id, &one.idempotency_key)).unzip();
    let missing = servers.open(ORDERS).await?.query(MISSING, &[&names, &keys]).await?;
    Ok(Finding {
        invariant: "no lost order: every acknowledged order is stored",
        looked_at: orders.len(),
        broken: missing.iter().take(MAX_EXAMPLES).map(|row| row.try_get("name")).collect::<Result<_, _>>()?,
        violations: missing.len(),
    })
}
