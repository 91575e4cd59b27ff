//! The `inventory-service` program.

use std::sync::Arc;

use clap::Parser;
use inventory_service::{
    Options,
    internal::{load, run},
    migrations,
};
use shop_service::Program;

/// Uses jemalloc for speed. The allocator matters here, because each consumed record needs about 30 small allocations.
/// They are made on one thread and freed on another.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Reserves stock for orders. Each order event takes effect once, even if it is delivered several times.
///
/// Environment variables such as BREW__DATABASE__URL override the --config file, which overrides the
/// built-in defaults.
#[derive(Parser)]
#[command(name = "inventory-service", version)]
struct Args {
    #[command(flatten)]
    common: shop_service::Args,
    /// Exit after reading the topics to the end.
    #[arg(long)]
    exit_when_idle: bool,
    /// Print INSERT for each applied event and DUP for each skipped duplicate, and print the totals on exit.
    #[arg(long)]
    print_records: bool,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let config = load(args.common.config.as_deref())?;
    let settings = &config.base;
    let program = Program {
        name: "inventory-service",
        database: settings.database.clone(),
        migrations: migrations(),
        admin: settings.admin.address,
        drain_grace_ms: settings.drain_grace_ms,
    };
    let serve = async |shutdown| {
        let guard = auth::Guard::for_listener(&config.security, config.base.grpc.address).await?;
        let options = Options { exit_when_idle: args.exit_when_idle, print_records: args.print_records };
        Ok(run(config, guard, options, Arc::default(), shutdown).await?)
    };
    program.run(args.common, serve).await
}
