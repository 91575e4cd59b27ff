//! Compares a client's journal with the order database. No other check detects an order that was lost with its events.

use serde::{Deserialize, Serialize};

use super::{Finding, invariants::MAX_EXAMPLES};
use crate::{
    Result,
    shop::{ORDERS, Servers},
};

const MISSING: &str = "
    select name from unnest($1::text[], $2::text[]) as acknowledged (name, key)
     where not exists (select from orders where idempotency_key = key and 'order-' || id = name)";

/// An order for which a client has received a response.
#[derive(Serialize, Deserialize)]
pub struct Acknowledged {
    /// The id in the response.
    pub order_id: String,
    /// The key in the request.
    pub idempotency_key: String,
    /// The time from the first attempt to the response.
    pub waited_ms: u64,
}

/// Checks that each order is stored under its id and its key.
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
