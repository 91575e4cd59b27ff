//! The `payment-service` program.

use clap::Parser;
use payment_service::{migrations, serve, settings};
use shop_service::Program;

/// Takes payments for orders. Each call to the payment provider is stored before it is sent. A call that gets no
/// response is retried with the same idempotency key and body.
///
/// Environment variables such as BREW__DATABASE__URL override the --config file, which overrides the
/// built-in defaults.
#[derive(Parser)]
#[command(name = "payment-service", version)]
struct Args {
    #[command(flatten)]
    common: shop_service::Args,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let settings = settings::load(args.common.config.as_deref())?;
    let program = Program {
        name: "payment-service",
        database: settings.database.clone(),
        migrations: migrations(),
        admin: settings.admin.address,
        drain_grace_ms: settings.drain_grace_ms,
    };
    program.run(args.common, async |shutdown| Ok(serve(settings, shutdown).await?)).await
}
