//! Builds the commands of Brew's programs and of the user's application.

use std::{ffi::OsString, process::Stdio};

use anyhow::{Context, ensure};
use database::urls::{DEV_URL, DEV_URLS, plain_url};
use operations::Database;
use telemetry::output::note;
use tokio::process::Command;

use super::{addresses::Addresses, handler::Handler, workspace::TOKEN};
use crate::{
    service_command::{ONLY_ERRORS, service_command},
    spring::spring_variables,
};

/// The warnings that a developer must act on. A failed delivery already has its own line.
const WARNINGS: &str = "relay=warn,inbox_receiver::report=warn,inbox_receiver::serve=warn";
const MAX_RETRY_DELAY_MS: &str = "2000";
/// A handler that waits at a breakpoint must not delay Ctrl-C for long.
const DRAIN_GRACE_MS: &str = "3000";

pub(super) struct Programs<'a> {
    pub(super) addresses: &'a Addresses,
    pub(super) token: &'a str,
}

impl Programs<'_> {
    pub(super) async fn migrate(&self, Database { name, url }: &Database) -> anyhow::Result<()> {
        let mut command = self.configure(service_command("outbox-publisher")?, &["BREW__RELAY__"]);
        command.env("DATABASE_URL", url);
        let output = command.args(["migrate", "--inbox", "--name", name]).output().await;
        let output = output.context("failed to start outbox-publisher")?;

        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "cannot install the outbox and the inbox of {name}: {}",
            error.trim()
        );
        String::from_utf8_lossy(&output.stdout)
            .lines()
            .filter(|line| line.contains("warning"))
            .for_each(note);
        Ok(())
    }

    pub(super) fn publisher(&self) -> anyhow::Result<Command> {
        let mut command = self.configure(service_command("outbox-publisher")?, &["BREW__RELAY__"]);
        if self.addresses.has_several_databases() {
            // A publisher with sources ignores DATABASE_URL and KAFKA_BROKERS.
            command.env("BREW__KAFKA__BROKERS", &self.addresses.brokers.value);
            for Database { name, url } in &self.addresses.named {
                command.env(format!("BREW__SOURCES__{}__URL", name.to_ascii_uppercase()), url);
            }
        }
        Ok(command)
    }

    pub(super) fn receiver(
        &self,
        handler: &Handler,
        database: &Database,
        batch: Option<usize>,
    ) -> anyhow::Result<Command> {
        let mut command = self.configure(service_command("inbox-receiver")?, &["BREW__HANDLER__"]);
        command.args(["--print-deliveries", &format!("--consumer={}", handler.consumer)]);
        command.args(handler.topics.iter().map(|topic| format!("--topic={topic}")));
        command.args(batch.map(|size| format!("--batch={size}")));

        command.env("DATABASE_URL", &database.url);
        command.env("BREW__HANDLER__URL", handler.url.as_str());
        command.env(TOKEN, self.token);
        command.env("BREW__HANDLER__MAX_RETRY_DELAY_MS", MAX_RETRY_DELAY_MS);
        command.env("BREW__DRAIN_GRACE_MS", DRAIN_GRACE_MS);
        Ok(command)
    }

    pub(super) fn console(&self, port: u16) -> anyhow::Result<Command> {
        let mut command = self.configure(Command::new(std::env::current_exe()?), &[]);
        command.args(["console", "--development", &format!("--listen=127.0.0.1:{port}")]);
        command.stderr(Stdio::null());
        self.select_outboxes(&mut command);
        Ok(command)
    }

    /// Makes `brewctl` cover every outbox, and gives it the schema.
    fn select_outboxes(&self, command: &mut Command) {
        match self.addresses.own_urls() {
            Some(urls) => command.env(DEV_URLS, urls),
            None => command.env_remove(DEV_URLS),
        };

        if self.addresses.has_several_databases() {
            command.env_remove("BREW_OUTBOX_URL");
        } else {
            command.env("BREW_OUTBOX_URL", &self.addresses.database.value);
        }
    }

    /// Removes Brew's variables, because one could name a server that the user has not confirmed. Kafka's login, and
    /// the variables that start with one of `kept`, stay.
    fn configure(&self, mut command: Command, kept: &[&str]) -> Command {
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        for name in names.filter(|name| name.starts_with("BREW_") && name != "BREW_STATE") {
            let is_kept =
                kept.iter().chain(&["BREW__KAFKA__CLIENT__"]).any(|prefix| name.starts_with(prefix));
            if !is_kept || name.starts_with(TOKEN) {
                command.env_remove(name);
            }
        }

        command.env("DATABASE_URL", &self.addresses.database.value);
        command.env("KAFKA_BROKERS", &self.addresses.brokers.value);
        command.env("BREW__ADMIN__ADDRESS", "127.0.0.1:0");
        command.env(telemetry::PLAIN_LOGS, "true");
        if std::env::var_os("RUST_LOG").is_none() {
            command.env("RUST_LOG", format!("{ONLY_ERRORS},{WARNINGS}"));
        }
        command
    }

    pub(super) fn application(&self, words: &[OsString], consumer: &str) -> Option<Command> {
        let (program, arguments) = words.split_first()?;
        let url = &self.addresses.database.value;
        let mut command = Command::new(program);
        command.args(arguments);

        command.env("DATABASE_URL", plain_url(url));
        command.envs(self.addresses.service_variables());
        // The application's tests call `brewctl outbox wait`.
        self.select_outboxes(&mut command);
        command.env(DEV_URL, url);
        command.env("KAFKA_BROKERS", &self.addresses.brokers.value);
        command.envs(spring_variables(url, &self.addresses.brokers.value));
        command.env("CONSUMER_NAME", consumer);
        command.env(TOKEN, self.token);
        Some(command)
    }
}
