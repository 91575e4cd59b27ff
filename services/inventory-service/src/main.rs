//! The `inventory-service` program.

use clap::Parser;
use inventory_service::{Options, migrations, serve, settings};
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
    #[command(flatten)]
    options: Options,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let settings = settings::load(args.common.config.as_deref())?;
    let program = Program {
        name: "inventory-service",
        database: settings.database.clone(),
        migrations: migrations(),
        admin: settings.admin.address,
        drain_grace_ms: settings.drain_grace_ms,
    };
    program
        .run(args.common, async |shutdown| Ok(serve(settings, args.options, shutdown).await.map(drop)?))
        .await
}
