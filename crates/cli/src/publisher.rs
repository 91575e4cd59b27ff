//! `brewctl migrate` and `brewctl doctor`, which run those commands of outbox-publisher on the selected database.

use std::{
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Command, ExitCode, Stdio},
};

use anyhow::{Context, bail, ensure};
use clap::Parser;
use database::internal::url_from_environment;
use local_dev::{dev::Running, service_command};
use operations::{
    Database, Databases,
    internal::{Advisor, url_word},
};
use outbox::internal::shell_word;
use telemetry::output::{line, note};

use crate::{
    offer::offer,
    selection::{OUTBOX_URL, Selector, Target, announce_change, refuse_fallback, require_among},
};

const URL_HELP: &str = "Options:
      --url <URL>
          URL of the database. The default is DATABASE_URL, BREW_OUTBOX_URL, or a `brewctl dev` that runs in this folder

      --source <SOURCE>
          Use the database of this service of the shop

      --profile <PROFILE>
          Name of the local environment that has the shop

";

/// The subcommands of `brewctl` that `doctor` advises, and that need the outbox's database.
const COMMANDS_IN_FIXES: [&str; 10] = [
    "migrate",
    "dlq list",
    "outbox accept-gap",
    "outbox explain",
    "outbox mode",
    "outbox parked",
    "outbox redrive",
    "outbox rename",
    "outbox resume",
    "outbox verify",
];

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    /// Print help
    #[arg(short, action = clap::ArgAction::HelpShort)]
    help: Option<bool>,
    /// --url, --config, --source, --profile, and the options of outbox-publisher's command, which --help lists.
    #[arg(allow_hyphen_values = true)]
    options: Vec<String>,
}

#[derive(Parser)]
#[command(name = "brewctl", no_binary_name = true)]
struct OwnOptions {
    #[command(flatten)]
    selector: Selector,
}

/// Removes the selector's options from `options`. clap cannot pick known options from among unknown ones.
fn take_selector(options: &mut Vec<String>) -> Selector {
    let mut is_value = false;
    let own = options.extract_if(.., |word| {
        let is_option =
            matches!(word.split('=').next(), Some("--url" | "--config" | "--source" | "--profile"));
        std::mem::replace(&mut is_value, is_option && !word.contains('=')) || is_option
    });
    OwnOptions::parse_from(own).selector
}

/// clap takes the program's name in the help and in errors from the first argument.
fn publisher_command(name: &str) -> anyhow::Result<Command> {
    let mut command = service_command("outbox-publisher")?.into_std();
    command.arg0("brewctl").arg(name);
    Ok(command)
}

fn print_help(name: &str) -> anyhow::Result<ExitCode> {
    let help = publisher_command(name)?.arg("--help").output().context("failed to start outbox-publisher")?;
    line(String::from_utf8_lossy(&help.stdout).replacen("Options:\n", URL_HELP, 1).trim_end());
    Ok(ExitCode::SUCCESS)
}

/// Replaces this process, unless it has to change the output.
pub(crate) async fn run(name: &str, Args { mut options, .. }: Args) -> anyhow::Result<ExitCode> {
    if options.iter().any(|option| option == "--help") {
        return print_help(name);
    }

    let is_change = name == "migrate" && options.iter().all(|option| option != "--sql");
    let prints_fixes = name == "doctor" && options.iter().all(|option| option != "--json");
    let has = |flag: &str| options.iter().any(|option| option == flag);
    let may_suggest_bridge = has("--adopt") && !has("--writers-lock-first");
    let selector = take_selector(&mut options);
    let mut selection = Selection::of(&selector.target.advisor());
    let mut source = None;
    if selector.source.is_some() {
        source = Some(selector.databases(None).await?);
    }

    let Selector { mut target, mut url, .. } = selector;
    let has_file = target.config.is_some();
    let has_connector = options.iter().any(|option| option.starts_with("--debezium"));
    target.config = target.config.or_else(|| std::env::var_os("BREW_CONFIG").map(Into::into));
    ensure!(!target.is_receiver()?, "these are a receiver's settings; pass its database with --url instead");

    let mut command = publisher_command(name)?;
    command.args(options).envs(target.config.iter().map(|file| ("BREW_CONFIG", file)));

    if target.uses_default_source()? {
        if let Some(databases) = &source
            && let [database] = databases.all()
        {
            selection.select(database, &format!("--source {}", shell_word(&database.name)));
            url = Some(database.url.clone());
            command.envs(target.kafka_for(databases).map(|kafka| ("KAFKA_BROKERS", kafka.brokers)));
        } else if let Some(database) = url.as_deref().and_then(|url| Database::at(url).ok()) {
            selection.select(&database, &format!("--url {}", url_word(&database)));
        }

        if prints_fixes && url.is_none() && target.config.is_none() && !has_connector {
            refuse_shop_server(&target).await?;
        }

        let dev = if target.config.is_some() || has_connector { Running::default() } else { Running::find() };
        let mut url = if url.is_some() { url } else { url_from_variables()? };
        if url.is_none()
            && let Some(dev_url) = &dev.url
        {
            refuse_fallback(dev_url)?;
            url = Some(dev_url.clone());
        }
        if is_change && let Some(url) = &url {
            announce_change(url);
        }

        if url.is_some() && url == dev.url && std::env::var_os("KAFKA_BROKERS").is_none() {
            command.envs(dev.brokers.map(|brokers| ("KAFKA_BROKERS", brokers)));
        }
        command.envs(url.map(|url| ("DATABASE_URL", url)));
    } else {
        ensure!(
            url.is_none(),
            "both --url and the publisher's sources select a database; remove one of them"
        );
        ensure!(
            source.is_none() || !is_change,
            "migrate changes all of the publisher's sources; remove --source"
        );
        if !has_file && let Some(url) = url_from_variables()? {
            target.require_configured(&url, "DATABASE_URL and the publisher's sources")?;
        }
    }

    if !(prints_fixes || may_suggest_bridge) || selection.options.is_empty() {
        return Err(command.exec()).context("failed to start outbox-publisher");
    }

    // Only the stream that has the advice is captured.
    let command =
        if prints_fixes { command.stderr(Stdio::inherit()) } else { command.stdout(Stdio::inherit()) };
    let output = command.output().context("failed to start outbox-publisher")?;
    selection.insert_into(&String::from_utf8_lossy(&output.stdout)).lines().for_each(line);
    selection.insert_into(&String::from_utf8_lossy(&output.stderr)).lines().for_each(note);
    Ok(output.status.code().map_or(ExitCode::FAILURE, |code| ExitCode::from(code as u8)))
}

/// For the shop, `DATABASE_URL` names the maintenance database. `doctor` would advise installing an outbox there.
async fn refuse_shop_server(target: &Target) -> anyhow::Result<()> {
    let is_maintenance = |url: &String| Database::at(url).is_ok_and(|database| database.name == "postgres");
    let Some(url) = url_from_environment().filter(is_maintenance) else { return Ok(()) };
    // `databases` assumes the shop if it cannot connect, and `doctor` explains that failure better.
    if operations::connect(&url).await.is_err() {
        return Ok(());
    }
    let Ok(Databases::Shop(all)) = target.databases().await else { return Ok(()) };

    let options = target.advisor().shared();
    for Database { name, .. } in all {
        offer(&format!("check {name}"), &format!("brewctl doctor{options} --source {name}"));
    }
    bail!("DATABASE_URL names the shop's server; select one of its databases with --source")
}

/// What the commands in the publisher's advice need in order to select the same database. The publisher cannot know
/// that, because it gets its database in variables.
struct Selection {
    /// For `brewctl`.
    options: String,
    /// For `outbox-publisher`.
    variables: String,
}

impl Selection {
    fn of(advisor: &Advisor) -> Self {
        let variable = |file: &PathBuf| format!("BREW_CONFIG={} ", shell_word(&file.to_string_lossy()));
        Self { options: advisor.shared(), variables: advisor.config.iter().map(variable).collect() }
    }

    fn select(&mut self, database: &Database, option: &str) {
        self.options += &format!(" {option}");
        self.variables += &format!("DATABASE_URL={} ", url_word(database));
    }

    fn insert_into(&self, report: &str) -> String {
        let Self { options, variables } = self;
        let mut report = report.replace("outbox-publisher migrate", "brewctl migrate");
        for name in COMMANDS_IN_FIXES {
            report = report.replace(&format!("brewctl {name}"), &format!("brewctl {name}{options}"));
        }
        for name in ["bridge", "setup-cdc"] {
            report = report
                .replace(&format!("outbox-publisher {name}"), &format!("{variables}outbox-publisher {name}"));
        }
        report
    }
}

/// outbox-publisher reads one variable, and `brewctl outbox` prefers the other, so they must agree.
fn url_from_variables() -> anyhow::Result<Option<String>> {
    let url = url_from_environment();
    let outbox_url = std::env::var(OUTBOX_URL).ok();
    if let (Some(url), Some(outbox_url)) = (&url, &outbox_url) {
        require_among(url, &[outbox_url], "DATABASE_URL and BREW_OUTBOX_URL")?;
    }
    Ok(url.or(outbox_url))
}
