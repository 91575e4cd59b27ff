//! Start and end of inventory-service.

mod args;

use std::sync::Arc;

use anyhow::Context;
use args::{Args, Command};
use clap::Parser;
use inventory_service::{Options, migrations, serve_with, settings};
use messaging::Tally;

/// A record is some thirty small allocations, made in one thread and freed in another.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let (settings, security) = settings::load_all(args.config.as_deref())?;
    let telemetry = telemetry::init("inventory-service")?;
    runtime::fault::arm_from_env()?;
    let command = args.command.unwrap_or(Command::Serve);
    let grace = std::time::Duration::from_millis(settings.drain_grace_ms);
    let shutdown = runtime::shutdown_within(matches!(command, Command::Serve), grace)
        .context("failed to install signal handlers")?;

    let options = Options { exit_when_idle: args.exit_when_idle, print_records: args.print_records };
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
            let guard = auth::Guard::for_listener(&security, settings.grpc.address).await?;
            serve_with(settings, guard, options, Arc::new(Tally::default()), shutdown)
                .await
                .map_err(Into::into)
        }
    };

    tokio::task::spawn_blocking(|| telemetry.finish()).await?;
    end
}
