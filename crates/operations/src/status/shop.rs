//! Reports a stalled pipeline, stuck orders, failing provider calls and restored databases.

use outbox::shell_word;
use tokio_postgres::{Row, types::Type};

use super::{Finding, Kind};
use crate::{Database, Databases, Pool, Result, advice::Advisor, timed};

/// The alerts `OrderTimeoutsAreSuspended`, `OrdersAreStuck` and `CallsAreNotAnswered` fire later than these.
const STALL_S: i32 = 60;
const STUCK_S: i32 = 240;
/// The default of `answer_timeout_ms`. A call that fails for longer costs the shop a sale.
const FAILING_CALL_S: i32 = 60;

/// No probe runs before order-service has started its first restore check.
const STALL: &str = "
    select extract(epoch from now() - flowing_at)::bigint as age_s,
           (select id from orders where status = 'pending' order by answer_due_at limit 1) as oldest_order
      from pipeline_probe, restore_check
     where flowing_at < now() - $1 * interval '1 second'";

/// Pending orders are indexed only by their deadline.
const STUCK_ORDER: &str = "
    select id, status, extract(epoch from now() - created_at)::bigint as age_s
      from ((select id, status, created_at from orders where status = 'pending' order by answer_due_at limit 1)
            union all
            (select id, status, created_at from orders where status = 'confirmed' order by created_at limit 1)) oldest
     where created_at < now() - $1 * interval '1 second' order by created_at limit 1";

const STUCK_CALLS: &str = "
    (select order_id, operation, 'is set aside' as fate, last_error, count(*) over () as calls from gateway_calls
      where state = 'stuck' order by id limit 1)
    union all
    (select order_id, operation, 'keeps failing', last_error, count(*) over () from gateway_calls
      where state = 'pending' and first_tried_at < now() - $1 * interval '1 second' order by first_tried_at limit 1)";

/// A service that has never started has no check.
const RESTORE: &str = "
    select not restore_check_passed() as is_pending,
           (select count(*) from restore_findings where acknowledged_at is null) as findings
      from restore_check";

pub(super) async fn read(pool: &mut Pool, databases: &Databases, advisor: &Advisor) -> Vec<Finding> {
    let mut findings = Vec::new();
    for database in databases.all().iter().filter(|database| databases.is_built_in(database)) {
        let unchecked = |problem| {
            let command = format!("brewctl doctor{}", advisor.for_outbox(database));
            vec![Finding::new(Kind::NotChecked, "shop not fully checked", command).because(problem)]
        };
        let read = Service { pool, database, advisor }.findings();
        findings.extend(
            timed::read(&format!("the tables of {}", database.name), read).await.unwrap_or_else(unchecked),
        );
    }
    findings
}

struct Service<'a> {
    pool: &'a mut Pool,
    database: &'a Database,
    advisor: &'a Advisor,
}

impl Service<'_> {
    async fn findings(mut self) -> Result<Vec<Finding>> {
        let mut findings = self.of_restore().await?;
        match self.database.name.as_str() {
            "order-service" => findings.extend(self.of_orders().await?),
            "payment-service" => findings.extend(self.of_calls().await?),
            _ => {}
        }
        Ok(findings)
    }

    async fn of_restore(&mut self) -> Result<Vec<Finding>> {
        let name = &self.database.name;
        let command = format!("brewctl reconcile --dry-run --wait 0s{}", self.advisor.profile());
        let mut findings = Vec::new();

        for row in self.query(RESTORE, 0).await? {
            if row.try_get("is_pending")? {
                let summary = format!("{name}: its restore check has not passed");
                findings.push(Finding::new(Kind::RestoreCheck, summary, command.clone()));
            } else if row.try_get::<_, i64>("findings")? > 0 {
                let summary = format!("{name}: its database has lost data");
                findings.push(Finding::new(Kind::RestoredDatabase, summary, command.clone()));
            }
        }
        Ok(findings)
    }

    async fn of_orders(&mut self) -> Result<Vec<Finding>> {
        let mut findings = Vec::new();

        for row in self.query(STALL, STALL_S).await? {
            let age_s: i64 = row.try_get("age_s")?;
            let command = match row.try_get::<_, Option<i64>>("oldest_order")? {
                Some(order) => self.find(&events::OrderId(order).to_string()),
                None => format!("brewctl outbox status{}", self.advisor.shared()),
            };
            let summary = "the pipeline is stalled, so order timeouts are suspended";
            let detail = format!(
                "order-service last saw events pass all services {age_s} s ago; its log names the cause"
            );
            findings.push(Finding::new(Kind::StalledPipeline, summary, command).because(detail));
        }

        for row in self.query(STUCK_ORDER, STUCK_S).await? {
            let order = events::OrderId(row.try_get("id")?).to_string();
            let status: &str = row.try_get("status")?;
            let age_s: i64 = row.try_get("age_s")?;
            let detail = format!("it is still {status} after {age_s} s, and younger orders may be stuck too");
            findings.push(
                Finding::new(Kind::StuckOrder, format!("{order} is stuck"), self.find(&order))
                    .because(detail),
            );
        }
        Ok(findings)
    }

    async fn of_calls(&mut self) -> Result<Vec<Finding>> {
        let mut findings = Vec::new();
        for row in self.query(STUCK_CALLS, FAILING_CALL_S).await? {
            let order: &str = row.try_get("order_id")?;
            let operation: &str = row.try_get("operation")?;
            let fate: &str = row.try_get("fate")?;
            let other_calls = row.try_get::<_, i64>("calls")? - 1;

            let mut summary = format!("{order}: its {operation} {fate}");
            if other_calls > 0 {
                summary += &format!(", like {other_calls} other call(s) to the payment provider");
            }
            let finding = Finding::new(Kind::StuckCall, summary, self.find(order));
            findings.push(Finding { detail: row.try_get("last_error")?, ..finding });
        }
        Ok(findings)
    }

    fn find(&self, order: &str) -> String {
        format!("brewctl outbox find {}{}", shell_word(order), self.advisor.shared())
    }

    async fn query(&mut self, sql: &str, age_s: i32) -> Result<Vec<Row>> {
        let mut client = self.pool.take(self.database).await?;
        let tx = database::session::begin(&mut client).await?;
        // Postgres would go on waiting for a locked table after the sample has given up.
        tx.batch_execute("set local lock_timeout = '1s'").await?;
        let rows = tx.query_typed(sql, &[(&age_s, Type::INT4)]).await?;
        tx.commit().await?;

        self.pool.give_back(self.database, client);
        Ok(rows)
    }
}
