//! Start and end of order-service.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Parser, Subcommand};
use order_service::{migrations, serve_with, settings};
use tokio::net::TcpListener;

/// Accepts orders over gRPC, and writes each order and its outbox row in one transaction.
///
/// Environment variables such as BREW__DATABASE__URL override the --config file, which overrides the
/// built-in defaults.
#[derive(Parser)]
#[command(name = "order-service", version)]
struct Args {
    /// A TOML file with settings.
    #[arg(long, env = "BREW_CONFIG", global = true)]
    config: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Serve gRPC until SIGTERM (the default).
    Serve,
    /// Apply the database migrations, then exit.
    Migrate {
        /// Grant this role what the running service needs, without DDL rights (docs/operations/security.md).
        #[arg(long, requires = "outbox_role")]
        service_role: Option<String>,
        /// Make this role the owner of the outbox tables, so that its members can maintain the partitions.
        #[arg(long, requires = "service_role")]
        outbox_role: Option<String>,
    },
    /// Wait until the database migrations have been applied, then exit.
    AwaitSchema,
    /// Check the running service's readiness on its admin port (for container health checks).
    Healthcheck,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let all_settings = settings::load_all(args.config.as_deref())?;
    let settings = &all_settings.base;
    let telemetry = telemetry::init("order-service")?;
    runtime::fault::arm_from_env()?;
    let command = args.command.unwrap_or(Command::Serve);
    let grace = std::time::Duration::from_millis(settings.drain_grace_ms);
    let shutdown = runtime::shutdown_within(matches!(command, Command::Serve), grace)
        .context("failed to install signal handlers")?;

    let end = match command {
        Command::Migrate { service_role, outbox_role } => {
            let grants = service_role
                .zip(outbox_role)
                .map(|(service, owner)| outbox::grant_roles_sql(&service, &owner));
            database::migrate_and_grant(&settings.database, migrations(), grants.as_deref())
                .await
                .context("migrate")
        }
        Command::AwaitSchema => {
            database::await_schema(&settings.database, &migrations()).await.map_err(Into::into)
        }
        Command::Healthcheck => runtime::healthcheck(settings.admin.address).await.map_err(Into::into),
        Command::Serve => {
            let address = settings.grpc.address;
            let listener =
                TcpListener::bind(address).await.with_context(|| format!("failed to bind {address}"))?;
            let guard = auth::Guard::for_listener(&all_settings.security, address).await?;
            serve_with(all_settings, guard, listener, shutdown).await.map_err(Into::into)
        }
    };

    tokio::task::spawn_blocking(|| telemetry.finish()).await?;
    end
}
