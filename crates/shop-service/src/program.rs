//! The command line of a service, and the commands other than `serve`.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::Context;
use database::Migration;
use tokio_util::sync::CancellationToken;

/// The arguments that every service takes.
#[derive(clap::Args)]
#[group(skip)]
pub struct Args {
    /// A TOML file with settings.
    #[arg(long, env = "BREW_CONFIG", global = true)]
    pub config: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Consume events and serve gRPC until SIGTERM (the default).
    Serve,
    /// Apply the database migrations, then exit.
    Migrate {
        /// Grant this role what the running service needs, without DDL rights (docs/shop/security.md).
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

/// The settings that a service's executable needs to run its subcommands.
pub struct Program {
    /// The service's name in logs, traces and metrics.
    pub name: &'static str,
    /// The service's database.
    pub database: database::Options,
    /// All migrations of that database.
    pub migrations: Vec<Migration>,
    /// The address of the admin port, which `healthcheck` queries.
    pub admin: SocketAddr,
    /// How long `serve` may take to stop after SIGTERM.
    pub drain_grace_ms: u64,
}

impl Program {
    /// Sets up telemetry and signal handling, runs the command in `args`, and flushes the spans.
    pub async fn run(
        self,
        args: Args,
        serve: impl AsyncFnOnce(CancellationToken) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let telemetry = telemetry::init(self.name)?;
        runtime::fault::arm_from_env()?;
        let command = args.command.unwrap_or(Command::Serve);
        let grace = Duration::from_millis(self.drain_grace_ms);
        let shutdown = runtime::shutdown_within(matches!(command, Command::Serve), grace)
            .context("failed to install signal handlers")?;

        let result = match command {
            Command::Serve => serve(shutdown).await,
            Command::Migrate { service_role, outbox_role } => {
                let grants = service_role
                    .zip(outbox_role)
                    .map(|(service, owner)| outbox::install::grant_roles_sql(&service, &owner));
                database::migrate_at(&self.database, self.migrations, grants.as_deref())
                    .await
                    .context("migrate")
            }
            Command::AwaitSchema => {
                database::await_schema(&self.database, &self.migrations).await.map_err(Into::into)
            }
            Command::Healthcheck => runtime::healthcheck(self.admin).await.map_err(Into::into),
        };

        tokio::task::spawn_blocking(|| telemetry.finish()).await?;
        result
    }
}
