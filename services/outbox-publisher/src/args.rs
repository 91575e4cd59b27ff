//! The command line of outbox-publisher.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use outbox_publisher::{bridge, doctor, migrate, settings::ConnectorArgs};

/// Publishes outbox rows to Kafka, at least once and in order per aggregate. Any number of replicas can run.
///
/// Environment variables such as BREW__SOURCES__ORDERS__URL override the --config file, which overrides the
/// built-in defaults. A single outbox needs only DATABASE_URL and KAFKA_BROKERS.
#[derive(Parser)]
#[command(name = "outbox-publisher", version)]
pub(crate) struct Args {
    /// A TOML file with settings.
    #[arg(long, env = "BREW_CONFIG", global = true)]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) connector: ConnectorArgs,
    /// Check a connector's file, print sample records and the differences from Debezium, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Exit when no rows are pending.
    #[arg(long)]
    pub(crate) exit_when_drained: bool,
    /// Maximum rows per batch. Overrides relay.batch_size.
    #[arg(long)]
    pub(crate) batch_size: Option<usize>,
    /// Print a line that starts with PUB for each record that the broker has acknowledged.
    #[arg(long)]
    pub(crate) print_records: bool,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    Migrate(migrate::Args),
    /// Publish from an outbox table that your application already has, without changing its writers.
    ///
    /// Installs Brew's outbox, and a trigger that appends each new row of your table to it. Add ?schema=brew to the
    /// database URL, and stop the old relay first. Writers can keep running, and are blocked for two seconds at most.
    /// Run the command again to change the mapping, or if it was interrupted.
    ///
    /// Values are SQL expressions over the table's columns, so a constant needs SQL quotes: --topic "'orders'".
    Bridge(Box<bridge::Args>),
    Doctor(doctor::Args),
    /// Wait until the outbox migrations have been applied in every source database, then exit.
    AwaitSchema,
    /// Prepare every source database for CDC mode, then exit.
    ///
    /// Creates the publication, and checks wal_level and the REPLICATION attribute. A publisher creates the
    /// replication slot later, when it starts streaming the WAL (`brewctl outbox mode cdc`).
    ///
    /// Run this command with the publisher's database URL, whose login needs the REPLICATION attribute. If it may not
    /// create the publication, the command prints the statement for the login of `migrate`.
    ///
    /// Set max_slot_wal_keep_size in Postgres, so that the slot cannot fill the disk while no publisher runs. The
    /// publisher recreates an invalidated slot without losing events.
    SetupCdc {
        /// Only check the setup, and fail if something is missing.
        #[arg(long, conflicts_with = "remove")]
        check: bool,
        /// Drop the publication and the replication slot, if any. Switch to polling mode first.
        #[arg(long)]
        remove: bool,
    },
    /// Check the running publisher's readiness on its admin port (for container health checks).
    Healthcheck,
}
