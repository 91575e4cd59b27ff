//! `brewctl dev`, which runs Brew around the user's own application (docs/outbox/develop.md).

mod addresses;
mod binding;
mod children;
mod consumers;
mod handler;
mod plan;
mod programs;
mod servers;
mod workspace;

use std::{ffi::OsString, process::ExitCode, time::Duration};

use anyhow::{Context, ensure};
use messaging::admin;
use operations::topics::{PARTITIONS, TopicNames};
use telemetry::output::note;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    arguments::topic_name,
    interrupt::Interrupt,
    local::{self, port_or_free},
    profile::kafka_options,
};
use addresses::Addresses;
use binding::Binding;
use children::Children;
use plan::{Plan, Service};
use programs::Programs;
use servers::{Consent, Given};
use workspace::{CONSOLE_URL, Workspace};

pub use workspace::Running;

/// A shell's exit code after Ctrl-C. An interrupted test run must not pass.
const INTERRUPTED: u8 = 130;
const KAFKA_TIMEOUT: Duration = Duration::from_secs(10);
const START_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
#[command(
    after_help = "Example: brewctl dev --topic ratings --handler http://127.0.0.1:8000/events -- python3 app.py"
)]
pub struct Args {
    /// A topic that the application writes or reads. Can be repeated.
    #[arg(long, required_unless_present = "reset", value_parser = topic_name)]
    topic: Vec<String>,
    /// Create this database, with its own outbox and inbox, instead of `app`. Can be repeated for several services.
    ///
    /// It holds the inbox of the listed consumers, by default of the consumer NAME. Its URL is in NAME_DATABASE_URL.
    #[arg(long, requires = "topic", value_name = "NAME[:CONSUMER,...]", value_parser = Service::parse)]
    database: Vec<Service>,
    /// Post the events to this URL. By default, the consumer is `app` and gets every topic. Can be repeated.
    #[arg(long, requires = "topic", value_name = "[CONSUMER[:TOPIC,...]=]URL")]
    handler: Vec<String>,
    /// Watch a consumer that has its own Kafka client, as `brewctl inbox watch` does. Can be repeated.
    #[arg(long, requires = "topic", value_name = "CONSUMER[:TOPIC,...]")]
    watch: Vec<String>,
    /// An event type that the watched consumers skip without calling inbox_accept. Can be repeated.
    #[arg(long, requires = "watch", value_name = "TYPE")]
    ignore_type: Vec<String>,
    /// Post up to N events per request, as inbox-receiver --batch does.
    #[arg(long, requires = "handler", value_name = "N")]
    batch: Option<usize>,
    /// Keep the outbox and the inbox in this schema, as ?schema= in a database URL does.
    #[arg(long, requires = "topic", value_parser = schema_name)]
    schema: Option<String>,
    /// First delete the data of the servers that this command has started. Without --topic, do only that.
    #[arg(long)]
    reset: bool,
    /// Use a server that is not on this machine without asking. With local servers, take over an outbox in DATABASE_URL
    /// that has used another Kafka.
    #[arg(long)]
    yes: bool,
    /// The application, after `--`. Brew stops when it exits, with the same exit code.
    #[arg(last = true, requires = "topic")]
    command: Vec<OsString>,
}

fn schema_name(text: &str) -> anyhow::Result<String> {
    ensure!(!text.is_empty() && !text.contains('*'), "must name one schema");
    Ok(text.to_owned())
}

pub async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let plan = Plan::new(&args)?;
    let workspace = Workspace::open()?;
    let given = Given::from_environment(&workspace, &plan.services)?;
    let consent = if args.topic.is_empty() { Consent::None } else { given.consent(args.yes).await? };

    let stop = CancellationToken::new();
    let _signals = cancel_on_signal(stop.clone())?;
    let mut children = Children::replacing_leftovers(&workspace).await?;
    if args.reset {
        servers::reset(&workspace, &given).await?;
    }
    if args.topic.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }

    // A server's start is never cancelled, because the server could then be running without a record of it.
    let result = match servers::start(&workspace, &given, &plan.services, args.schema.as_deref(), &stop).await
    {
        Ok(addresses) => {
            let serving = serve(&args, &plan, &addresses, &workspace, consent, &mut children);
            stop.run_until_cancelled(serving).await.unwrap_or(Ok(ExitCode::from(INTERRUPTED)))
        }
        Err(error) => Err(error),
    };

    note("stopping ...");
    children.stop().await;
    let stopped = local::own::stop(&workspace.profile).await;
    result.and_then(|code| stopped.map(|()| code))
}

/// SIGHUP counts too, because the children are in their own process groups and would outlive a closed terminal.
fn cancel_on_signal(stop: CancellationToken) -> anyhow::Result<AbortOnDropHandle<()>> {
    let interrupt = Interrupt::listen()?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(AbortOnDropHandle::new(tokio::spawn(async move {
        tokio::select! {
            () = interrupt.wait() => {}
            _ = hangup.recv() => {}
        }
        stop.cancel();
    })))
}

async fn serve(
    args: &Args,
    plan: &Plan,
    addresses: &Addresses,
    workspace: &Workspace,
    consent: Consent,
    children: &mut Children,
) -> anyhow::Result<ExitCode> {
    let binding = Binding::check(addresses, &workspace.cluster_id, consent).await?;

    let consumer = plan.first_consumer();
    let console_port = port_or_free(workspace.previous_port(CONSOLE_URL))?;
    let console_url = format!("http://127.0.0.1:{console_port}");
    let token = workspace.save_variables(addresses, consumer, &console_url)?;
    let _running = workspace.mark_running().await?;

    let programs = Programs { addresses, token: &token };
    for database in addresses.databases() {
        programs.migrate(&database).await?;
    }
    if let Some(binding) = binding {
        binding.store().await?;
    }
    create_missing_topics(&addresses.brokers.value, &args.topic).await?;
    for database in &addresses.named {
        note(format_args!(
            "{:<9} {}: ${}_DATABASE_URL",
            "database",
            database.name,
            database.name.to_ascii_uppercase()
        ));
    }

    let database_of = |consumer: &str| addresses.find_database(plan.database_of(consumer));
    for reader in &plan.watched {
        let database = database_of(&reader.consumer)?;
        let watch = consumers::watch(reader, &args.ignore_type, &database, &addresses.brokers.value);
        watch.await.context("--watch")?;
    }

    children.start("outbox-publisher", programs.publisher()?)?;
    children.start("the console", programs.console(console_port)?)?;
    let mut registrations = Vec::new();
    for handler in &plan.handlers {
        let database = database_of(&handler.consumer)?;
        children.start("inbox-receiver", programs.receiver(handler, &database, args.batch)?)?;
        registrations.push(consumers::await_registration(handler, database));
    }
    let registered = timeout(START_TIMEOUT, async {
        for registration in registrations {
            registration.await?;
        }
        anyhow::Ok(())
    });
    tokio::select! {
        registered = registered => registered.context("a receiver did not start; RUST_LOG=info shows why")??,
        exit = children.first_exit() => return exit,
    }

    note(format_args!("{:<9} {console_url}", "console"));
    note(format_args!("ready. In another terminal, run `. {}` first.", workspace.variables_file.display()));
    if let Some(application) = programs.application(&args.command, consumer) {
        children.start(children::APPLICATION, application)?;
    }
    children.first_exit().await
}

/// An existing topic keeps its number of partitions. Each receiver creates its own dead letter topics.
async fn create_missing_topics(brokers: &str, topics: &[String]) -> anyhow::Result<()> {
    let kafka = kafka_options(brokers)?;
    let existing = admin::topics(&kafka, KAFKA_TIMEOUT).await.context("cannot connect to Kafka")?;
    let mut missing: Vec<&str> = topics.iter().map(String::as_str).collect();
    missing.retain(|topic| !existing.contains_key(*topic));
    missing.sort_unstable();
    missing.dedup();

    if !missing.is_empty() {
        let names = TopicNames { events: &missing, consumers: &[], outboxes: &[] };
        operations::topics::create(&kafka, &names, PARTITIONS, None).await?;
    }
    Ok(())
}
