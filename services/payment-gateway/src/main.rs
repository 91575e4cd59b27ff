//! The `payment-gateway` program. It simulates a third party, so it does not use the `shop-service` crate.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Parser, Subcommand};
use payment_gateway::{migrations, serve, settings};
use tokio::net::TcpListener;

/// Simulates an external payment provider with its own ledger. Payment tokens and settings can inject failures.
///
/// Environment variables such as BREW__DATABASE__URL override the --config file, which overrides the
/// built-in defaults.
#[derive(Parser)]
#[command(name = "payment-gateway", version)]
struct Args {
    /// A TOML file with settings.
    #[arg(long, env = "BREW_CONFIG", global = true)]
    config: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Serve HTTP until SIGTERM (the default).
    Serve,
    /// Apply the database migrations, then exit.
    Migrate,
    /// Wait until the database migrations have been applied, then exit.
    AwaitSchema,
    /// Check the running service's readiness on its admin port (for container health checks).
    Healthcheck,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let settings = settings::load(args.config.as_deref())?;
    let telemetry = telemetry::init("payment-gateway")?;
    runtime::fault::arm_from_env()?;
    let command = args.command.unwrap_or(Command::Serve);
    let grace = std::time::Duration::from_millis(settings.drain_grace_ms);
    let shutdown = runtime::shutdown_within(matches!(command, Command::Serve), grace)
        .context("failed to install signal handlers")?;

    let result = match command {
        Command::Migrate => {
            database::migrate_at(&settings.database, migrations(), None).await.context("migrate")
        }
        Command::AwaitSchema => {
            database::await_schema(&settings.database, &migrations()).await.map_err(Into::into)
        }
        Command::Healthcheck => runtime::healthcheck(settings.admin.address).await.map_err(Into::into),
        Command::Serve => {
            let address = settings.http.address;
            let listener =
                TcpListener::bind(address).await.with_context(|| format!("failed to bind {address}"))?;
            Ok(serve(settings, listener, shutdown).await?)
        }
    };

    tokio::task::spawn_blocking(|| telemetry.finish()).await?;
    result
}
