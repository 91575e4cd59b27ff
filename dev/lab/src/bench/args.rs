//! The options of `brewctl bench`.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::ValueEnum;
use telemetry::output::note;

/// The benchmarks that `--only` can select.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Measure {
    /// Throughput of each publish mode, and of Postgres and Kafka alone.
    Rates,
    /// Publisher throughput with and without tracing.
    Tracing,
    /// Time from commit until the event is readable in Kafka.
    Latency,
    /// Throughput of inventory-service.
    Consumer,
    /// Cost of the outbox row in the transaction that places an order.
    PlaceOrder,
    /// Throughput of one publisher and of four, when each can receive at most 0.5 MB/s from Postgres.
    Replicas,
    /// Completed orders per second, and time from placement to completion.
    Shop,
    /// Throughput of the SQL inbox and of the Rust inbox.
    Inbox,
    /// Cost of a bridge, of connector mode and of Debezium to a writer. Needs --debezium-jars.
    Bridge,
    /// Brew beside a minimal Go poller and Debezium. Needs --go-poller and --debezium-jars.
    Peers,
    /// Only connector mode beside Debezium. Needs --debezium-jars.
    Connector,
    /// Cost of Brew's table and of outbox_append to a writer. Needs pgbench.
    Append,
    /// Cost of idle outboxes, and of a few active ones among hundreds.
    Tenants,
    /// CPU use and response times of the console, on an outbox with ten times --events rows.
    Console,
    /// The pollers and the append again, with wal_level=replica. Needs --go-poller and the system's Postgres.
    ReplicaWal,
}

#[derive(clap::Args)]
pub struct Args {
    /// Run only this benchmark. Can be repeated. By default, all run whose tools are available.
    #[arg(long)]
    pub(super) only: Vec<Measure>,
    /// The folder with Debezium's and Kafka Connect's jars. `make bench` downloads them.
    #[arg(long, env = "DEBEZIUM_JARS")]
    pub(super) debezium_jars: Option<PathBuf>,
    /// The program built from dev/bench/poller. `make bench` builds it.
    #[arg(long, env = "GO_POLLER")]
    pub(super) go_poller: Option<PathBuf>,
    /// Number of events in each throughput round.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1000..=5_000_000))]
    pub(super) events: u64,
    /// Number of rounds for each throughput figure. The table shows the median.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(super) repeats: u32,
    /// Duration of each latency run (with and without NOTIFY), after a warm-up of at most 3 s. Also the
    /// duration of each run in `bridge` and `tenants`.
    #[arg(long, default_value = "20s", value_parser = humantime::parse_duration)]
    pub(super) latency: Duration,
    /// Duration of each run of the whole shop. The overload run takes six times as long.
    #[arg(long, default_value = "20s", value_parser = humantime::parse_duration)]
    pub(super) shop_duration: Duration,
    /// Also measure the shop with this many orders stored. A million need about 6 GB of disk.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub(super) stored_orders: Option<u32>,
    /// Also publish a backlog of this many events. Ten million events need 30 GB of disk.
    #[arg(long)]
    pub(super) backlog: Option<u64>,
    /// Keep a Postgres snapshot open while the backlog is published.
    #[arg(long, requires = "backlog")]
    pub(super) held_snapshot: bool,
    /// Maximum time to wait for the machine to become idle before each measurement.
    #[arg(long, default_value = "5s", value_parser = humantime::parse_duration)]
    pub(super) quiet_wait: Duration,
    /// Print JSON, for scripts.
    #[arg(long)]
    pub(super) json: bool,
    /// Output directory for bench.json and bench.svg.
    #[arg(long, default_value = "target/bench")]
    pub(super) out: PathBuf,
}

impl Args {
    pub(super) fn wants(&self, measure: Measure) -> bool {
        self.only.is_empty() || self.only.contains(&measure)
    }

    /// Returns the path `tool` if the benchmark `measure` should run, and `None` otherwise. If the tool is missing, the
    /// benchmark is skipped. But if `--only` has selected the benchmark, a missing tool is an error.
    pub(super) fn tool_for<'t>(
        &self,
        measure: Measure,
        tool: Option<&'t Path>,
        name: &str,
    ) -> anyhow::Result<Option<&'t Path>> {
        if self.wants(measure) && tool.is_none() {
            anyhow::ensure!(self.only.is_empty(), "{name} is needed; use `make bench`");
            note(format_args!("skipping a benchmark that needs {name}"));
        }
        Ok(tool.filter(|_| self.wants(measure)))
    }
}
