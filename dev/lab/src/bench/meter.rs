//! Measures the CPU time and the WAL volume of a benchmark round.

use std::time::{Duration, Instant};

use serde::Serialize;
use tokio_postgres::Client;

use super::environment::Environment;
use crate::resources::{cpu_s, family_cpu_s, machine_cpu_s};

/// A round counts as disturbed if processes unrelated to the benchmark used more than this many CPU cores on average.
const QUIET_CORES: f64 = 0.3;

/// The duration and resource use of one round.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Measurement {
    pub(crate) events: u64,
    pub(crate) seconds: f64,
    /// CPU seconds of the measured service. A baseline round has no service, and reports the CPU seconds of the
    /// benchmark process instead.
    pub(crate) client_cpu_s: f64,
    /// CPU seconds of Postgres. It is known only if the benchmark started the server as a local process. The same
    /// applies to `kafka_cpu_s`.
    pub(crate) postgres_cpu_s: Option<f64>,
    pub(crate) kafka_cpu_s: Option<f64>,
    /// The average number of cores that unrelated processes used. `None` if the CPU time of Postgres or Kafka is
    /// unknown.
    pub(crate) other_cores: Option<f64>,
    pub(crate) wal_bytes: i64,
    /// The part of `wal_bytes` that is full-page images. Postgres writes such an image when a page first changes after
    /// a checkpoint. `None` without the `pg_walinspect` extension.
    pub(crate) wal_image_bytes: Option<i64>,
}

impl Measurement {
    pub(crate) fn rate(&self) -> f64 {
        self.events as f64 / self.seconds
    }

    pub(crate) fn per_million(&self, cpu_s: f64) -> f64 {
        cpu_s / self.events as f64 * 1e6
    }

    pub(crate) fn quiet(&self) -> bool {
        self.other_cores.is_none_or(|cores| cores <= QUIET_CORES)
    }
}

/// The CPU seconds used so far by the measured service, Postgres, Kafka, this process and the whole machine.
#[derive(Clone, Copy)]
struct Reading {
    service: f64,
    postgres: Option<f64>,
    kafka: Option<f64>,
    this: f64,
    machine: f64,
}

impl Reading {
    fn now(env: &Environment, service: Option<i32>) -> anyhow::Result<Self> {
        let pid = |pid: Option<i32>| pid.map(cpu_s).transpose();
        Ok(Self {
            service: pid(service)?.unwrap_or_default(),
            postgres: env.state.postgres_pid().map(family_cpu_s).transpose()?,
            kafka: pid(env.state.kafka_pid())?,
            this: cpu_s(i32::try_from(std::process::id())?)?,
            machine: machine_cpu_s()?,
        })
    }
}

/// A measurement in progress.
pub(crate) struct Meter<'e> {
    env: &'e Environment,
    service: Option<i32>,
    began: Instant,
    before: Reading,
    wal: i64,
}

impl<'e> Meter<'e> {
    /// Starts a measurement. `service` is the process id of the service to measure, if there is one. `db` can be any
    /// connection to the Postgres server.
    pub(crate) async fn start(
        env: &'e Environment,
        service: Option<i32>,
        db: &Client,
    ) -> anyhow::Result<Self> {
        let wal = wal_position(db).await?;
        let before = Reading::now(env, service)?;
        Ok(Self { env, service, began: Instant::now(), before, wal })
    }

    /// Ends the measurement. `seconds` is the duration of the work, which may have finished shortly before this call.
    pub(crate) async fn stop(self, events: u64, seconds: f64, db: &Client) -> anyhow::Result<Measurement> {
        let now = Reading::now(self.env, self.service)?;
        let elapsed = self.began.elapsed().as_secs_f64();
        let wal = wal_position(db).await?;
        let before = self.before;
        let postgres = now.postgres.zip(before.postgres).map(|(now, before)| now - before);
        let kafka = now.kafka.zip(before.kafka).map(|(now, before)| now - before);
        let (service, this) = (now.service - before.service, now.this - before.this);
        let other = postgres.zip(kafka).map(|(postgres, kafka)| {
            let ours = service + this + postgres + kafka;
            ((now.machine - before.machine - ours) / elapsed).max(0.0)
        });
        Ok(Measurement {
            events,
            seconds,
            client_cpu_s: if self.service.is_some() { service } else { this },
            postgres_cpu_s: postgres,
            kafka_cpu_s: kafka,
            other_cores: other,
            wal_bytes: wal - self.wal,
            wal_image_bytes: wal_images(self.wal, wal, db).await,
        })
    }
}

/// Returns the current WAL insert position, in bytes.
pub(crate) async fn wal_position(db: &Client) -> anyhow::Result<i64> {
    let sql = "select pg_wal_lsn_diff(pg_current_wal_insert_lsn(), '0/0')::bigint";
    Ok(db.query_one(sql, &[]).await?.try_get(0)?)
}

/// Returns the bytes of full-page images between two WAL positions, or `None` if Postgres cannot report them.
async fn wal_images(from: i64, to: i64, db: &Client) -> Option<i64> {
    // Flush the WAL first, because `pg_walinspect` reads only flushed WAL. A synchronous commit that writes a WAL
    // record forces the flush.
    let flush = "
        begin;
        set local synchronous_commit = on;
        select pg_logical_emit_message(true, 'brew bench', '');
        commit";
    db.batch_execute(flush).await.ok()?;
    let sql = "
        select coalesce(sum(fpi_size), 0)::bigint
          from pg_get_wal_stats('0/0'::pg_lsn + $1::bigint::numeric, '0/0'::pg_lsn + $2::bigint::numeric)";
    db.query_one(sql, &[&from, &to]).await.ok()?.try_get(0).ok()
}

/// Waits for a one-second period in which processes outside the benchmark use less than [`QUIET_CORES`] cores. Gives up
/// without an error after `limit`.
pub(crate) async fn wait_for_quiet(env: &Environment, limit: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        let (before, began) = (Reading::now(env, None)?, Instant::now());
        tokio::time::sleep(Duration::from_secs(1)).await;
        let now = Reading::now(env, None)?;
        let ours = |reading: &Reading| {
            reading.this + reading.postgres.unwrap_or_default() + reading.kafka.unwrap_or_default()
        };
        let other = (now.machine - before.machine) - (ours(&now) - ours(&before));
        if other / began.elapsed().as_secs_f64() < QUIET_CORES {
            break;
        }
    }
    Ok(())
}

pub(super) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}
