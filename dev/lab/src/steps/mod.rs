//! The commands of the lab tutorial, docs/shop/lab.md. Each command performs one step, and runs the real services as
//! processes. A command that counts rows prints only the number, so that scripts can use it.

mod kafka;
mod orders;
mod service;
mod tables;

use std::process::ExitCode;

use anyhow::ensure;
use clap::Subcommand;
use local_dev::{local::State, profile::Profile};
use telemetry::output::line;

use kafka::{committed_records, topic_create};
use tables::db_init;

pub(crate) use kafka::end_offsets;
pub(crate) use orders::run_service;
pub(crate) use service::{Delivery, chaos_kill_publisher, run_consumer, run_publisher};
pub(crate) use tables::{db_count, dup_count, outbox_count, outbox_pending};

#[derive(Subcommand)]
pub enum Command {
    /// Create the services' databases and run their migrations.
    DbInit,
    /// Create the Kafka topics.
    TopicCreate,
    /// Run order-service and place orders through gRPC.
    RunService {
        /// Number of orders to place.
        #[arg(long, default_value_t = 20)]
        count: u32,
    },
    /// Count the orders.
    DbCount,
    /// Count the rows in order-service's outbox.
    OutboxCount,
    /// Count the unpublished rows in order-service's outbox.
    OutboxPending,
    /// Run a publisher that crashes after Kafka acknowledges its first batch, before it marks the rows.
    ChaosKillPublisher {
        /// Rows per batch.
        #[arg(long, default_value_t = 5)]
        batch_size: u32,
        #[command(flatten)]
        delivery: Delivery,
    },
    /// Run a publisher until nothing is pending.
    RunPublisher {
        /// Rows per batch. Defaults to the publisher's own setting.
        #[arg(long)]
        batch_size: Option<u32>,
        #[command(flatten)]
        delivery: Delivery,
    },
    /// Run inventory-service until it has read its topic to the end.
    RunConsumer,
    /// Count the events that inventory-service has applied.
    DupCount,
    /// Show the end offsets of the orders topic and its number of committed records.
    ///
    /// With exactly-once delivery, the offsets add up to more than the records, because transaction markers also use
    /// offsets.
    EndOffsets,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    let state = State::running(&Profile::named("lab"))?;
    match command {
        Command::DbInit => {
            db_init(&state).await?;
            line("the services' databases are ready");
        }
        Command::TopicCreate => topic_create(&state).await?.into_iter().for_each(line),
        Command::RunService { count } => line(run_service(&state, count).await?),
        Command::DbCount => line(db_count(&state).await?),
        Command::OutboxCount => line(outbox_count(&state).await?),
        Command::OutboxPending => line(outbox_pending(&state).await?),
        Command::ChaosKillPublisher { batch_size, delivery } => {
            let run = chaos_kill_publisher(&state, batch_size, &delivery, true).await?;
            ensure!(run.crashed, "the publisher did not reach its crash point ({})", run.end);
        }
        Command::RunPublisher { batch_size, delivery } => {
            run_publisher(&state, batch_size, &delivery, true).await?;
        }
        Command::RunConsumer => {
            run_consumer(&state, true).await?;
        }
        Command::DupCount => line(dup_count(&state).await?),
        Command::EndOffsets => {
            print_end_offsets(&end_offsets(&state).await?);
            let committed = committed_records(&state).await?;
            line(format_args!("{} records:     {committed:>6}", events::topic::ORDERS));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Creates the shop's databases and topics, and runs the migrations.
pub(crate) async fn prepare_servers(state: &State) -> anyhow::Result<()> {
    db_init(state).await?;
    topic_create(state).await?;
    Ok(())
}

fn print_end_offsets(counts: &[i64]) {
    for (partition, count) in counts.iter().enumerate() {
        line(format_args!("{} partition {partition}: {count:>6}", events::topic::ORDERS));
    }
    line(format_args!("{} total:       {:>6}", events::topic::ORDERS, counts.iter().sum::<i64>()));
}
