//! The files that `brewctl dev` keeps in the folder `.brew`.

use std::{
    collections::BTreeMap,
    fs::{File, TryLockError},
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::PathBuf,
};

use anyhow::{Context, bail};
use cli_common::profile::{Profile, state_root};
use uuid::Uuid;

use super::servers::Addresses;

pub(super) const TOKEN: &str = "BREW__HANDLER__TOKEN";

pub(super) struct Workspace {
    pub(super) profile: Profile,
    /// A shell script that exports the variables. It survives a reset, so that other terminals keep valid values.
    pub(super) variables_file: PathBuf,
    pub(super) children_file: PathBuf,
    /// The variables of the last run.
    previous: BTreeMap<String, String>,
    _lock: File,
}

impl Workspace {
    pub(super) fn open() -> anyhow::Result<Self> {
        let root = state_root();
        if !root.exists() {
            std::fs::create_dir_all(&root).with_context(|| format!("failed to create {}", root.display()))?;
            std::fs::write(root.join(".gitignore"), "*\n")?;
        }

        let lock = File::create(root.join("dev.lock"))
            .with_context(|| format!("cannot write in {}", root.display()))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                bail!("`brewctl dev` is already running in this folder; stop it first")
            }
            Err(TryLockError::Error(error)) => return Err(error).context("failed to lock dev.lock"),
        }

        let variables_file = root.join("dev.env");
        let script = std::fs::read_to_string(&variables_file).unwrap_or_default();
        let assignments = script.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
        Ok(Self {
            profile: Profile::named("dev"),
            previous: assignments.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            variables_file,
            children_file: root.join("dev.pids"),
            _lock: lock,
        })
    }

    pub(super) fn previous(&self, name: &str) -> Option<&str> {
        self.previous.get(name).map(String::as_str)
    }

    /// Returns the variable if the user has set it, and did not take it from the variables file.
    pub(super) fn given(&self, name: &str) -> Option<String> {
        std::env::var(name).ok().filter(|value| !value.is_empty() && self.previous(name) != Some(value))
    }

    /// Returns the handlers' token. The file omits given values, which can be secrets and could need quoting.
    pub(super) fn save_variables(&self, addresses: &Addresses, consumer: &str) -> anyhow::Result<String> {
        let given_token = self.given(TOKEN);
        let own_token =
            self.previous(TOKEN).map_or_else(|| Uuid::new_v4().simple().to_string(), str::to_owned);
        let variables = [
            ("DATABASE_URL", addresses.database.if_own()),
            ("KAFKA_BROKERS", addresses.brokers.if_own()),
            ("CONSUMER_NAME", Some(consumer)),
            (TOKEN, given_token.is_none().then_some(own_token.as_str())),
        ];

        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&self.variables_file)?;
        for (name, value) in variables {
            if let Some(value) = value {
                writeln!(file, "export {name}={value}")?;
            }
        }
        Ok(given_token.unwrap_or(own_token))
    }
}
