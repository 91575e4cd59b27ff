//! Reads payment-service's calls to the payment provider.

use crate::{Database, Result};

/// Describes the provider calls of `order` that are not done. `payments` is payment-service's database.
pub async fn open_calls(payments: &Database, order: &str) -> Result<Vec<String>> {
    let sql = "
        select format('%s is %s after %s attempt(s): %s', operation, replace(state, 'stuck', 'set aside'), attempts,
                      coalesce(last_error, 'no response is stored, so read payment-service''s log'))
          from gateway_calls where order_id = $1 and state <> 'done' order by id";
    let rows = payments.open().await?.query(sql, &[&order]).await?;
    Ok(rows.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?)
}
