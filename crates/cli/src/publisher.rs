//! `brewctl migrate` and `brewctl doctor`, which call the publisher's library for the selected database.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Context, bail, ensure};
use database::urls::url_from_environment;
use local_dev::dev::Running;
use operations::{Database, Databases, advice::url_word, shop::SERVICES};
use outbox::{admin::finding::Selection, shell_word};
use outbox_publisher::{
    doctor, migrate,
    settings::{ConnectorArgs, Inputs, Settings},
};
use telemetry::output::{line, note};
use tracing_subscriber::filter::LevelFilter;

use crate::{
    offer::offer,
    selection::{
        self, Selector, announce_change, dev_services, is_maintenance_database, publisher_url,
        refuse_fallback,
    },
};

#[derive(clap::Args)]
pub(crate) struct MigrateArgs {
    #[command(flatten)]
    publisher: PublisherSelector,
    #[command(flatten)]
    options: migrate::Args,
}

#[derive(clap::Args)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    publisher: PublisherSelector,
    #[command(flatten)]
    options: doctor::Args,
}

pub(crate) async fn migrate(MigrateArgs { publisher, options }: MigrateArgs) -> anyhow::Result<ExitCode> {
    let Selected { inputs, selection, has_sources } = publisher.select().await?;
    if !options.sql {
        ensure!(
            !has_sources || publisher.databases.source.is_none(),
            "migrate changes all of the publisher's sources; remove --source"
        );
        inputs.database_url.iter().for_each(|url| announce_change(url));
    }

    let settings = Settings::load(&inputs)?;
    let telemetry = std::env::var_os("RUST_LOG").map(|_| telemetry::init("outbox-publisher")).transpose()?;
    if telemetry.is_none() {
        // Show warnings as plain text. One of them names the transaction whose lock the migration waits for.
        let log = tracing_subscriber::fmt().with_writer(std::io::stderr).with_max_level(LevelFilter::WARN);
        log.with_ansi(false).without_time().with_target(false).init();
    }
    runtime::fault::arm_from_env()?;
    // A signal ends the process at once with the status 143, and Postgres rolls back the open migration.
    runtime::shutdown_within(false, Duration::ZERO).context("failed to install signal handlers")?;

    let report = migrate::run(settings, &options, note).await;
    tokio::task::spawn_blocking(|| telemetry.map(telemetry::Guard::finish)).await?;

    report.warnings.iter().for_each(note);
    report.script.iter().for_each(line);
    report.results.iter().for_each(|result| line(result.display(&selection)));
    match &report.failure {
        Some(failure) => bail!("{}", failure.display(&selection)),
        None => Ok(ExitCode::SUCCESS),
    }
}

pub(crate) async fn doctor(DoctorArgs { publisher, options }: DoctorArgs) -> anyhow::Result<ExitCode> {
    let Selected { inputs, selection, has_sources } = publisher.select().await?;
    let Selector { url, source, .. } = &publisher.databases;
    let has_file = inputs.file.is_some() || inputs.debezium.is_some();
    if !options.json && !has_sources && !has_file && url.is_none() && source.is_none() {
        refuse_shop_server(&publisher.databases).await?;
    }

    let mut topics = options.topic;
    if source.as_deref().is_some_and(|name| SERVICES.contains(&name)) {
        topics.extend(events::topic::ALL.map(str::to_owned));
    }

    runtime::fault::arm_from_env()?;
    let report = doctor::check(Settings::load(&inputs), &topics, note).await;

    if options.json {
        line(report.to_json());
    } else {
        line(report.display(&selection));
    }
    let problems = report.problem_count();
    ensure!(problems == 0, "{problems} problem(s) found");
    Ok(ExitCode::SUCCESS)
}

/// For the shop, `DATABASE_URL` names the maintenance database. `doctor` would advise installing an outbox there.
async fn refuse_shop_server(selector: &Selector) -> anyhow::Result<()> {
    let Some(url) = url_from_environment().filter(|url| is_maintenance_database(url)) else { return Ok(()) };
    // The selector assumes the shop if it cannot connect, and `doctor` explains that failure better.
    if operations::connect(&url).await.is_err() {
        return Ok(());
    }
    let Ok(Databases::Shop(all)) = selector.sources().await else { return Ok(()) };

    let options = selector.target.advisor().shared();
    for Database { name, .. } in all {
        offer(&format!("check {name}"), &format!("brewctl doctor{options} --source {name}"));
    }
    bail!("DATABASE_URL names the shop's server; select one of its databases with --source")
}

#[derive(clap::Args)]
struct PublisherSelector {
    #[command(flatten)]
    databases: Selector,
    #[command(flatten)]
    connector: ConnectorArgs,
}

struct Selected {
    inputs: Inputs,
    /// What an advised command needs in order to select the same database.
    selection: Selection,
    /// Whether the publisher's settings name the databases. A command then covers all of them.
    has_sources: bool,
}

impl PublisherSelector {
    async fn select(&self) -> anyhow::Result<Selected> {
        let Selector { target, url, source } = &self.databases;
        let file = target.config.clone().or_else(|| std::env::var_os("BREW_CONFIG").map(PathBuf::from));
        let settings = selection::Settings::read(file.as_deref())?;
        let has_sources = settings.has_sources();
        ensure!(
            !settings.is_receiver(),
            "these are a receiver's settings; pass its database with --url instead"
        );
        ensure!(
            !has_sources || url.is_none(),
            "both --url and the publisher's sources select a database; remove one of them"
        );

        let inputs = Inputs { file, debezium: self.connector.debezium.clone(), ..Inputs::default() };
        let mut selected = Selected { inputs, selection: self.shared_selection(), has_sources };
        let named = match source {
            Some(name) => Some(self.databases.sources().await?.select(Some(name), "--source")?),
            None => None,
        };

        if has_sources {
            if target.config.is_none()
                && let Some(url) = publisher_url()?
            {
                settings.require_known(&url, "DATABASE_URL and the publisher's sources")?;
            }
        } else if let Some(database) = named {
            selected.pin(&database, format!("--source {}", shell_word(&database.name)));
            selected.inputs.kafka_brokers = target.kafka_of(&database).ok().map(|kafka| kafka.brokers);
        } else {
            // `doctor` reports an invalid URL as a finding.
            if let Some(database) = url.as_deref().and_then(|url| Database::at(url).ok()) {
                selected.pin(&database, format!("--url {}", url_word(&database)));
            }
            selected.inputs.database_url = if url.is_some() { url.clone() } else { publisher_url()? };
            selected.fall_back_to_dev()?;
            if url.is_none() {
                selected.pin_dev_service()?;
            }
        }
        Ok(selected)
    }

    fn shared_selection(&self) -> Selection {
        let target = &self.databases.target;
        let options = target.advisor().shared();
        let variable = |file: &PathBuf| format!("BREW_CONFIG={}", shell_word(&file.to_string_lossy()));
        let connector = |file: &PathBuf| format!("--debezium {}", shell_word(&file.to_string_lossy()));

        Selection {
            options: Vec::from_iter(options.strip_prefix(' ').map(str::to_owned)),
            variables: target.config.iter().map(variable).collect(),
            connector: self.connector.debezium.as_ref().map(connector),
        }
    }
}

impl Selected {
    /// Uses `database`, which the command line has selected with `option`.
    fn pin(&mut self, database: &Database, option: String) {
        self.inputs.database_url = Some(database.url.clone());
        self.selection.options.push(option);
        self.selection.variables.push(format!("DATABASE_URL={}", url_word(database)));
    }

    /// A command covers one of the databases of `brewctl dev`, so its advice must name that one.
    fn pin_dev_service(&mut self) -> anyhow::Result<()> {
        let Some(url) = self.inputs.database_url.clone() else { return Ok(()) };
        if dev_services(&url).is_some() {
            let database = Database::at(&url)?;
            note(format_args!("this covers only {}; select another database with --source", database.name));
            self.pin(&database, format!("--source {}", database.name));
        }
        Ok(())
    }

    /// Uses the servers of `brewctl dev`, unless a file is given. Its broker serves only its own databases.
    fn fall_back_to_dev(&mut self) -> anyhow::Result<()> {
        let Inputs { file: None, debezium: None, database_url, kafka_brokers, .. } = &mut self.inputs else {
            return Ok(());
        };
        let Running { urls, brokers } = Running::find();
        let Some(dev_url) = urls.first() else { return Ok(()) };

        if database_url.is_none() {
            refuse_fallback(dev_url)?;
            *database_url = Some(dev_url.clone());
        }
        if database_url.as_ref().is_some_and(|url| urls.contains(url))
            && std::env::var_os("KAFKA_BROKERS").is_none()
        {
            *kafka_brokers = brokers;
        }
        Ok(())
    }
}
