//! Measures the time from an order's placement to its completion. Both timestamps come from order-service's database.

use std::time::{Duration, Instant};

use operations::shop::verify::WaitLimits;
use serde::Serialize;
use tokio_postgres::Client;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

const COMPLETION: &str = "
    select count(*) as completed,
           date_part('epoch', max(h.at) - min(o.created_at)) as seconds,
           percentile_disc('{0.5, 0.9, 0.99, 1}'::float8[])
               within group (order by 1000 * date_part('epoch', h.at - o.created_at)) as ms
      from orders o join order_history h on h.order_id = o.id and h.to_status = 'completed'
     where o.id > $1 and h.order_id > $1
    having count(*) > 0";

#[derive(Clone, Copy, Serialize)]
pub(crate) struct Completion {
    pub(crate) completed: u64,
    /// Completed orders per second, from the first placement to the last completion.
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p90_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
}

/// Selects the orders to measure: all orders that any client places after [`Window::open`] was called.
pub(super) struct Window {
    orders: Client,
    after_id: i64,
}

impl Window {
    pub(super) async fn open(orders: Client) -> anyhow::Result<Self> {
        let after_id = orders.query_one("select coalesce(max(id), 0) from orders", &[]).await?.try_get(0)?;
        Ok(Self { orders, after_id })
    }

    /// Waits until every order placed since [`Self::open`] is completed or cancelled. Gives up after `limits.whole` in
    /// total. Also gives up if the oldest unfinished order stays the same for `limits.quiet`.
    pub(super) async fn await_final(&self, limits: WaitLimits) -> anyhow::Result<()> {
        let sql = "select min(id) from orders where id >= $1 and status in ('pending', 'confirmed')";
        let (began, mut progress_at, mut oldest) = (Instant::now(), Instant::now(), self.after_id + 1);
        while began.elapsed() < limits.whole && progress_at.elapsed() < limits.quiet {
            let Some(id) = self.orders.query_one(sql, &[&oldest]).await?.try_get::<_, Option<i64>>(0)? else {
                break;
            };
            if id > oldest {
                (oldest, progress_at) = (id, Instant::now());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the completion rate and latencies of the orders placed since [`Self::open`], or `None` if none of them
    /// has completed.
    pub(super) async fn completion(&self) -> anyhow::Result<Option<Completion>> {
        let Some(row) = self.orders.query_opt(COMPLETION, &[&self.after_id]).await? else { return Ok(None) };
        let completed = row.try_get::<_, i64>("completed")?.unsigned_abs();
        let per_second = completed as f64 / row.try_get::<_, f64>("seconds")?;
        let [p50_ms, p90_ms, p99_ms, max_ms] = row.try_get::<_, Vec<f64>>("ms")?.as_slice().try_into()?;
        Ok(Some(Completion { completed, per_second, p50_ms, p90_ms, p99_ms, max_ms }))
    }
}
