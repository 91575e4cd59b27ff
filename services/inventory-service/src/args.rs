//! The command line of inventory-service.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

/// Reserves stock for orders. Each order event takes effect once, even if it is delivered several times.
///
/// Environment variables such as BREW__DATABASE__URL override the --config file, which overrides the
/// built-in defaults.
#[derive(Parser)]
#[command(name = "inventory-service", version)]
pub(crate) struct Args {
    /// A TOML file with settings.
    #[arg(long, env = "BREW_CONFIG", global = true)]
    pub(crate) config: Option<PathBuf>,
    /// Exit after reading the topics to the end.
    #[arg(long)]
    pub(crate) exit_when_idle: bool,
    /// Print one INSERT or DUP line for each event, and the totals on exit.
    #[arg(long)]
    pub(crate) print_records: bool,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Consume order events and serve gRPC until SIGTERM (the default).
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
