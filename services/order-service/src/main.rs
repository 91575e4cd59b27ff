//! The `order-service` program.

use clap::Parser;
use order_service::{migrations, serve, settings};
use shop_service::{Program, grpc};

/// Accepts orders over gRPC, and writes each order and its outbox row in one transaction.
///
/// Environment variables such as BREW__DATABASE__URL override the --config file, which overrides the
/// built-in defaults.
#[derive(Parser)]
#[command(name = "order-service", version)]
struct Args {
    #[command(flatten)]
    common: shop_service::Args,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let settings = settings::load(args.common.config.as_deref())?;
    let program = Program {
        name: "order-service",
        database: settings.database.clone(),
        migrations: migrations(),
        admin: settings.admin.address,
        drain_grace_ms: settings.drain_grace_ms,
    };
    let start = async |shutdown| {
        let listener = grpc::bind(settings.grpc.address).await?;
        Ok(serve(settings, listener, shutdown).await?)
    };
    program.run(args.common, start).await
}
