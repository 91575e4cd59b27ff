//! Reports a stalled pipeline, stuck orders and failing provider calls.

use operations::{Database, Databases, Pool};
use tokio_postgres::{Row, types::Type};

use super::Finding;
use crate::problem::{Result, panel};

/// The alerts `OrderTimeoutsAreSuspended`, `OrdersAreStuck` and `CallsAreNotAnswered` fire later than these.
const STALL_S: i32 = 60;
const STUCK_S: i32 = 240;

/// No probe runs before order-service has started its first restore check.
const STALL: &str = "
    select extract(epoch from now() - flowing_at)::bigint as age_s from pipeline_probe, restore_check
     where flowing_at < now() - $1 * interval '1 second'";

/// Pending orders are indexed only by their deadline.
const STUCK_ORDER: &str = "
    select id, status, extract(epoch from now() - created_at)::bigint as age_s
      from ((select id, status, created_at from orders where status = 'pending' order by answer_due_at limit 1)
            union all
            (select id, status, created_at from orders where status = 'confirmed' order by created_at limit 1)) oldest
     where created_at < now() - $1 * interval '1 second' order by created_at limit 1";

const STUCK_CALLS: &str = "
    (select order_id, operation, 'is set aside' as fate, last_error from gateway_calls
      where state = 'stuck' order by id limit 1)
    union all
    (select order_id, operation, 'keeps failing', last_error from gateway_calls
      where state = 'pending' and first_tried_at < now() - $1 * interval '1 second' order by first_tried_at limit 1)";

pub(super) async fn read(pool: &mut Pool, databases: &Databases) -> Vec<Finding> {
    let mut findings = Vec::new();
    for database in databases.all().iter().filter(|_| databases.is_shop()) {
        let read = match database.name.as_str() {
            "order-service" => panel("the open orders", of_orders(pool, database)).await,
            "payment-service" => panel("the provider calls", of_calls(pool, database)).await,
            _ => continue,
        };
        let unchecked =
            |problem| vec![Finding::unchecked("shop not fully checked", problem, "brewctl doctor")];
        findings.extend(read.unwrap_or_else(unchecked));
    }
    findings
}

async fn of_orders(pool: &mut Pool, database: &Database) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();

    for row in query(pool, database, STALL, STALL_S).await? {
        let age_s: i64 = row.try_get("age_s")?;
        let summary = "the pipeline is stalled, so order timeouts are suspended".to_owned();
        let detail =
            format!("order-service last saw events pass all services {age_s} s ago; its log names the cause");
        findings.push(Finding {
            detail: Some(detail),
            ..Finding::problem(summary, "brewctl outbox status", "/")
        });
    }

    for row in query(pool, database, STUCK_ORDER, STUCK_S).await? {
        let order = events::OrderId(row.try_get("id")?).to_string();
        let status: &str = row.try_get("status")?;
        let age_s: i64 = row.try_get("age_s")?;
        let detail = format!("it is still {status} after {age_s} s, and younger orders may be stuck too");
        findings.push(of_order(&order, format!("{order} is stuck"), Some(detail)));
    }
    Ok(findings)
}

async fn of_calls(pool: &mut Pool, database: &Database) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for row in query(pool, database, STUCK_CALLS, STUCK_S).await? {
        let order: &str = row.try_get("order_id")?;
        let operation: &str = row.try_get("operation")?;
        let fate: &str = row.try_get("fate")?;
        findings.push(of_order(
            order,
            format!("{order}: its {operation} {fate}"),
            row.try_get("last_error")?,
        ));
    }
    Ok(findings)
}

fn of_order(order: &str, summary: String, detail: Option<String>) -> Finding {
    Finding { detail, ..Finding::problem(summary, format!("brewctl outbox find {order}"), "/") }
}

async fn query(pool: &mut Pool, database: &Database, sql: &str, age_s: i32) -> Result<Vec<Row>> {
    let mut client = pool.take(database).await?;
    let tx = database::session::begin(&mut client).await?;
    // Postgres would go on waiting for a locked table after the sample has given up.
    tx.batch_execute("set local lock_timeout = '1s'").await?;
    let rows = tx.query_typed(sql, &[(&age_s, Type::INT4)]).await?;
    tx.commit().await?;

    pool.give_back(database, client);
    Ok(rows)
}
