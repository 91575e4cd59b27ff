//! Runs Postgres and Kafka on this machine, with or without Docker.
//!
//! The servers listen on free loopback ports. A profile is a named set of servers, and its state is kept in one folder.
//! Server processes are stopped by their recorded process id. The commands print how each server was started, and why
//! that method was chosen.

mod broker;
mod compose;
mod jaeger;
mod jars;
mod kafka;
pub(crate) mod own;
mod postgres;
mod process;
mod state;

use std::{ffi::OsString, path::Path, process::ExitCode};

use anyhow::Context;
use clap::Subcommand;
use nix::sys::statvfs::statvfs;
use operations::{
    Database, outbox_move,
    shop::{DATABASES, SERVICES},
};
use telemetry::output::{line, note};

use crate::{
    interrupt::Interrupt,
    profile::{Profile, kafka_options},
};
use state::{Kafka, KafkaKind, Postgres, PostgresKind};

pub(crate) use compose::has_docker;
pub(crate) use process::{Process, port_or_free};
pub use process::{free_port, runs};
pub use state::State;

#[derive(Subcommand)]
pub enum Command {
    /// Start Postgres and Kafka, and report how each was started.
    ///
    /// Postgres uses the first available of: DATABASE_URL, Docker, the installed binaries.
    ///
    /// Kafka uses the first available of: KAFKA_BROKERS, Docker, Apache Kafka's jars (needs Java 17 and Maven), an
    /// embedded broker.
    ///
    /// Jaeger (--jaeger) uses JAEGER_URL and OTEL_EXPORTER_OTLP_ENDPOINT if they are set, otherwise Docker.
    ///
    /// To choose explicitly, set BREW_POSTGRES=compose|system|none or BREW_KAFKA=compose|jars|embedded|none.
    /// BREW_POSTGRES_BIN sets the directory of the Postgres binaries. For a broker started from jars, BREW_KAFKA_PORT
    /// sets the port and BREW_KAFKA_ADVERTISED=host:port sets the advertised listener.
    #[command(mut_arg("fast", |arg| arg.hide(false)), mut_arg("jaeger", |arg| arg.hide(false)))]
    Up(Profile),
    /// Stop Postgres and Kafka, and keep their data.
    Down(Profile),
    /// Stop Postgres and Kafka, and delete their data.
    Reset(Profile),
    /// Show the local servers and their addresses.
    Status(Profile),
    /// Start Postgres and Kafka, run a command, then delete the servers and their data.
    ///
    /// The command gets their addresses in BREW_TEST_POSTGRES and BREW_TEST_KAFKA. Ctrl-C stops the command and also
    /// cleans up.
    ///
    /// With --jaeger, BREW_TEST_JAEGER and BREW_TEST_OTLP are set if Jaeger is available. Tests that need Jaeger are
    /// skipped otherwise.
    #[command(mut_arg("fast", |arg| arg.hide(false)), mut_arg("jaeger", |arg| arg.hide(false)))]
    Run {
        #[command(flatten)]
        profile: Profile,
        /// The command and its arguments, after `--`.
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Run the embedded broker until interrupted, and print its address.
    #[command(hide = true)]
    Broker,
}

pub async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Up(profile) => {
            up(&profile).await?;
        }
        Command::Down(profile) => down(&profile).await?,
        Command::Reset(profile) => reset(&profile).await?,
        Command::Status(profile) => status(&profile)?,
        Command::Run { profile, command } => return run_inside(&profile, command).await,
        Command::Broker => broker::serve().await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Starts the servers that are not running yet.
pub async fn up(profile: &Profile) -> anyhow::Result<State> {
    let docker = compose::usable().await;
    let mut state = State::load(profile)?.unwrap_or_default();
    let is_wanted = |variable| !std::env::var(variable).is_ok_and(|choice| choice == "none");
    // Skip `start` only if the server is a local process that is still alive. For an external server or a container,
    // always call `start`, which checks that the server is available.
    if is_wanted("BREW_POSTGRES") && !state.postgres_process().is_some_and(Process::alive) {
        let postgres = postgres::start(profile, &docker).await?;
        // Refuse a newly configured server that already has the shop's databases. A benchmark skips this check, because
        // its unique database and topic names cannot collide with a shop's.
        if !profile.measured && state.postgres.as_ref().is_none_or(|previous| previous.url != postgres.url) {
            postgres::refuse_existing_databases(&postgres).await?;
        }
        state.postgres = Some(postgres);
        state.save(profile)?;
    }
    if let Some(postgres) = state.postgres.as_ref().filter(|_| profile.fast) {
        postgres::cheapen_login_if_requested(postgres).await?;
    }
    if is_wanted("BREW_KAFKA") && !state.kafka_process().is_some_and(Process::alive) {
        let kafka = kafka::start(profile, &docker).await?;
        if !profile.measured && state.kafka.as_ref().is_none_or(|previous| previous.brokers != kafka.brokers)
        {
            kafka::refuse_existing_topics(&kafka).await?;
            if state.kafka.is_some() && state.postgres.is_some() {
                move_outboxes(&state, &kafka).await?;
            }
        }
        state.kafka = Some(kafka);
        state.save(profile)?;
    }
    if profile.jaeger {
        state.jaeger = Some(jaeger::start(profile, &docker).await?);
        state.save(profile)?;
    }
    state.describe_narrowly().into_iter().for_each(note);
    Ok(state)
}

/// The shop's databases outlive a broker of another kind, which has another cluster id.
async fn move_outboxes(state: &State, kafka: &Kafka) -> anyhow::Result<()> {
    let Ok(cluster) = outbox_move::cluster_id(&kafka_options(&kafka.brokers)?).await else { return Ok(()) };
    let decider = database::Decider { who: "brewctl local", why: "" };
    for name in &DATABASES[..SERVICES.len()] {
        let outbox = Database::at(&state.database_url(name)?)?;
        let _may_not_exist_yet = outbox_move::move_outbox(&outbox, &cluster, decider, false).await;
    }
    Ok(())
}

/// Runs `work` on temporary servers. Deletes them afterwards, even if `work` is interrupted.
pub async fn with_servers<T>(
    profile: &Profile,
    work: impl AsyncFnOnce(State) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    // Catch signals from here on, so that an interrupt cannot leave a server half started.
    let interrupt = Interrupt::listen()?;
    // If an earlier run was killed, its servers may still exist. Remove them.
    reset(profile).await?;
    let done = match up(profile).await {
        Ok(state) => interrupt.run_until_signal(work(state)).await,
        Err(why) => Err(why),
    };
    report_stopped_servers(profile);
    note("cleaning up ...");
    reset(profile).await?;
    done
}

/// Prints the end of the log of each server that has exited. Also prints the free disk space, because a server cannot
/// always log that the disk is full.
fn report_stopped_servers(profile: &Profile) {
    let Ok(Some(state)) = State::load(profile) else { return };
    for (process, log) in [(state.postgres_process(), postgres::LOG), (state.kafka_process(), kafka::LOG)] {
        if process.is_none_or(Process::alive) {
            continue;
        }
        note(format_args!(
            "a server stopped during the run; {}",
            process::log_tail(&profile.folder().join(log))
        ));
        if let Ok(disk) = statvfs(&profile.folder()) {
            let free = u128::from(disk.blocks_available()) * u128::from(disk.fragment_size());
            note(format_args!("the disk has {} MB free", free / 1_000_000));
        }
    }
}

/// Stops the servers that `up` started.
async fn down(profile: &Profile) -> anyhow::Result<()> {
    let Some(state) = State::load(profile)? else {
        note("no local servers are running");
        return Ok(());
    };
    stop(profile, &state).await?;
    note("stopped; the data is kept (`make reset` deletes it)");
    Ok(())
}

/// Tries every server before it returns the first error.
async fn stop(profile: &Profile, state: &State) -> anyhow::Result<()> {
    let mut results = Vec::new();
    if let Some(jaeger) = &state.jaeger {
        results.push(jaeger::stop(profile, jaeger).await);
    }
    if let Some(kafka) = &state.kafka {
        results.push(kafka::stop(profile, kafka).await);
    }
    if let Some(postgres) = &state.postgres {
        results.push(postgres::stop(profile, postgres).await);
    }
    results.into_iter().collect()
}

/// Stops the servers that `up` started and deletes their data. On external servers, deletes the shop's databases and
/// topics.
async fn reset(profile: &Profile) -> anyhow::Result<()> {
    if let Some(state) = State::load(profile)? {
        if let Some(Kafka { brokers, how: KafkaKind::Given, .. }) = &state.kafka {
            kafka::delete_topics(brokers).await?;
        }
        if let Some(Postgres { url, how: PostgresKind::Given, .. }) = &state.postgres {
            postgres::drop_databases(url).await?;
        }
    }
    discard(profile).await
}

/// Stops the servers that `up` started and deletes their data. External servers are not changed.
pub async fn discard(profile: &Profile) -> anyhow::Result<()> {
    let state = State::load(profile)?.unwrap_or_default();
    stop(profile, &state).await?;
    // The data directory may be outside the profile's folder.
    if let Some(Postgres { how: PostgresKind::System { data, .. }, .. }) = &state.postgres {
        delete_folder(data)?;
    }
    compose::delete(profile, &state).await?;
    delete_folder(&profile.folder())
}

fn delete_folder(folder: &Path) -> anyhow::Result<()> {
    if folder.exists() {
        std::fs::remove_dir_all(folder).with_context(|| format!("failed to delete {}", folder.display()))?;
    }
    Ok(())
}

fn status(profile: &Profile) -> anyhow::Result<()> {
    let state =
        State::load(profile)?.context("no local servers are running; `make up` starts Postgres and Kafka")?;
    state.describe().into_iter().for_each(line);
    Ok(())
}

async fn run_inside(profile: &Profile, command: Vec<OsString>) -> anyhow::Result<ExitCode> {
    let (program, arguments) = command.split_first().context("no command given")?;
    // Start only Postgres and Kafka here. Jaeger is started separately below, so that the command still runs if Jaeger
    // cannot start.
    let servers = Profile { jaeger: false, ..profile.clone() };
    let end = with_servers(&servers, async |mut state| {
        if let Some(Postgres { url, how: PostgresKind::Compose, .. }) = &state.postgres {
            // The new container's init script has created the shop's databases, so drop them. The command then gets an
            // empty server, as it does without Docker.
            postgres::drop_databases(url).await?;
        }
        if profile.jaeger {
            match jaeger::start(profile, &compose::usable().await).await {
                Ok(jaeger) => state.jaeger = Some(jaeger),
                Err(why) => note(format_args!("skipping the tests that need Jaeger ({why:#})")),
            }
            state.save(profile)?;
        }
        let traced = state.jaeger.iter().flat_map(|jaeger| {
            [("BREW_TEST_JAEGER", jaeger.url.clone()), ("BREW_TEST_OTLP", jaeger.otlp.clone())]
        });
        tokio::process::Command::new(program)
            .args(arguments)
            // Remove the span collector's address from the environment. A service then exports spans only if its test
            // sets this variable.
            .env_remove(state::OTLP)
            .envs(traced)
            .env("BREW_TEST_POSTGRES", state.postgres_url()?)
            .env("BREW_TEST_KAFKA", state.brokers()?)
            .kill_on_drop(true)
            .status()
            .await
            .with_context(|| format!("failed to run {}", program.to_string_lossy()))
    })
    .await?;
    Ok(end.code().and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}
