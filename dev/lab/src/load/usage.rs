//! Measures the CPU time and SQL statements per order. Background work during the run is included.

use std::collections::BTreeMap;

use local_dev::local::State;
use operations::shop::{GATEWAY, INVENTORY, ORDERS, PAYMENTS};
use serde::Serialize;
use tokio_postgres::Client;

use crate::{
    resources::{cpu_s, family_cpu_s, peak_resident_mb},
    shop::Shop,
};

/// Counts the SQL statements executed so far in the shop's databases, including `BEGIN` and `COMMIT`.
const STATEMENTS: &str = "
    select coalesce(sum(calls), 0)::float8
      from pg_stat_statements(false) s join pg_database d on d.oid = s.dbid
     where toplevel and datname = any ($1)";

type ByProcess = BTreeMap<&'static str, f64>;

/// Resource use during a run. It covers only the processes that `brewctl` started on this machine.
#[derive(Serialize)]
pub(super) struct Usage {
    /// SQL statements per accepted order, or `None` if the `pg_stat_statements` extension is not available.
    pub(super) statements_per_order: Option<f64>,
    /// CPU milliseconds per accepted order for each program, summed over its replicas.
    pub(super) cpu_ms_per_order: ByProcess,
    /// The peak memory of each service since it started, in megabytes. For a service with several replicas, this is the
    /// highest of their peaks.
    pub(super) peak_memory_mb: ByProcess,
}

pub(super) struct Meter<'s> {
    state: &'s State,
    admin: Client,
    services: Vec<(&'static str, i32)>,
    statements_before: Option<f64>,
    cpu_before: ByProcess,
}

impl<'s> Meter<'s> {
    pub(super) async fn start(state: &'s State, shop: Option<&Shop>) -> anyhow::Result<Self> {
        let admin = operations::connect(state.postgres_url()?).await?;
        if state.is_local() {
            // Ignore an error. Without `pg_stat_statements`, the report leaves out the SQL statements per order.
            let _missing = admin.batch_execute("create extension if not exists pg_stat_statements").await;
        }
        let services = shop.map(Shop::process_ids).unwrap_or_default();
        Ok(Self {
            statements_before: statements(&admin).await,
            cpu_before: cpu_seconds(state, &services),
            state,
            admin,
            services,
        })
    }

    pub(super) async fn stop(self, orders: u64) -> anyhow::Result<Usage> {
        let per_order = |now: f64, before: f64| (now - before) / orders.max(1) as f64;
        let mut peak_memory_mb = ByProcess::new();
        for (name, mb) in
            self.services.iter().filter_map(|(name, pid)| Some((name, peak_resident_mb(*pid).ok()?)))
        {
            peak_memory_mb.entry(name).and_modify(|peak| *peak = peak.max(mb)).or_insert(mb);
        }
        Ok(Usage {
            cpu_ms_per_order: cpu_seconds(self.state, &self.services)
                .into_iter()
                .filter_map(|(name, now)| Some((name, 1000.0 * per_order(now, *self.cpu_before.get(name)?))))
                .collect(),
            statements_per_order: statements(&self.admin)
                .await
                .zip(self.statements_before)
                .map(|(now, before)| per_order(now, before)),
            peak_memory_mb,
        })
    }
}

async fn statements(admin: &Client) -> Option<f64> {
    let databases = vec![ORDERS, INVENTORY, PAYMENTS, GATEWAY];
    admin.query_one(STATEMENTS, &[&databases]).await.ok()?.try_get(0).ok()
}

fn cpu_seconds(state: &State, services: &[(&'static str, i32)]) -> ByProcess {
    let mut processes = services.to_vec();
    processes.push(("brew", std::process::id() as i32));
    processes.extend(state.kafka_pid().map(|pid| ("kafka", pid)));
    let mut seconds = ByProcess::new();
    for (name, used) in processes.into_iter().filter_map(|(name, pid)| Some((name, cpu_s(pid).ok()?))) {
        *seconds.entry(name).or_default() += used;
    }
    seconds.extend(state.postgres_pid().and_then(|pid| Some(("postgres", family_cpu_s(pid).ok()?))));
    seconds
}
