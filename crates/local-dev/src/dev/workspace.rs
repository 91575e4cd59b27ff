//! The files that `brewctl dev` keeps in the folder `.brew`.

use std::{
    collections::BTreeMap,
    fs::{File, TryLockError},
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail, ensure};
use database::urls::{DEV_URL, DEV_URLS, plain_url};
use uuid::Uuid;

use super::addresses::Addresses;
use crate::{
    local::own,
    profile::{Profile, state_root},
    spring::spring_variables,
};

pub(super) const TOKEN: &str = "BREW__HANDLER__TOKEN";
pub(super) const CONSOLE_URL: &str = "BREW_CONSOLE_URL";

const VARIABLES_FILE: &str = "dev.env";

/// The servers of the `brewctl dev` that runs in this folder. A server that the user has given is unknown.
#[derive(Default)]
pub struct Running {
    /// The databases' URLs, with Brew's schema. The first is that of `DATABASE_URL`.
    pub urls: Vec<String>,
    pub brokers: Option<String>,
}

impl Running {
    pub fn find() -> Self {
        let path = state_root().join(VARIABLES_FILE);
        let is_locked = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        if !File::open(&path).is_ok_and(is_locked) {
            return Self::default();
        }

        let mut variables = read_variables(&path);
        // Version 1.6.0 saves only the one URL.
        let urls = variables.remove(DEV_URLS).or(variables.remove(DEV_URL)).unwrap_or_default();
        let urls = urls.split_terminator(',').map(str::to_owned).collect();
        Self { urls, brokers: variables.remove("KAFKA_BROKERS") }
    }
}

fn read_variables(path: &Path) -> BTreeMap<String, String> {
    let script = std::fs::read_to_string(path).unwrap_or_default();
    let assignments = script.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
    assignments.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

pub(super) struct Workspace {
    pub(super) profile: Profile,
    /// A shell script that exports the variables. It survives a reset, so that other terminals keep valid values.
    pub(super) variables_file: PathBuf,
    pub(super) children_file: PathBuf,
    /// The id of this folder's broker. It survives a reset, so that an outbox in the user's database stays usable.
    pub(super) cluster_id: String,
    /// The variables of the last run.
    previous: BTreeMap<String, String>,
    _lock: File,
}

impl Workspace {
    pub(super) fn open() -> anyhow::Result<Self> {
        let root = state_root();
        let is_new = !root.exists();
        if is_new {
            std::fs::create_dir_all(&root).with_context(|| format!("failed to create {}", root.display()))?;
        }
        if is_new || root.ends_with(".brew") {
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

        let profile = Profile::named("application");
        claim(&root, &profile)?;

        let variables_file = root.join(VARIABLES_FILE);
        Ok(Self {
            profile,
            previous: read_variables(&variables_file),
            variables_file,
            children_file: root.join("dev.pids"),
            cluster_id: read_or_create_cluster_id(&root.join("dev.cluster"))?,
            _lock: lock,
        })
    }

    fn previous(&self, name: &str) -> Option<&str> {
        self.previous.get(name).map(String::as_str)
    }

    /// Returns the port of an address from the last run.
    pub(super) fn previous_port(&self, name: &str) -> Option<u16> {
        self.previous(name)?.rsplit(':').next()?.split('/').next()?.parse().ok()
    }

    /// Returns the variable if the user has set it, and did not take it from the variables file.
    pub(super) fn given(&self, name: &str) -> Option<String> {
        std::env::var(name).ok().filter(|value| !value.is_empty() && self.previous(name) != Some(value))
    }

    /// Returns `DATABASE_URL`, unless it names any database on the server of the last run. A terminal can have the URL
    /// of another service, or of a database that the last run did not use.
    pub(super) fn given_database(&self) -> Option<String> {
        let own_server = self.previous("DATABASE_URL").and_then(|url| url.rsplit_once('/'));
        let is_own = |url: &str| own_server.is_some_and(|(server, _)| url.starts_with(&format!("{server}/")));
        self.given("DATABASE_URL").filter(|url| !is_own(url))
    }

    /// Returns the handlers' token. The file omits given values, which can be secrets and could need quoting.
    pub(super) fn save_variables(
        &self,
        addresses: &Addresses,
        consumer: &str,
        console_url: &str,
    ) -> anyhow::Result<String> {
        let given_token = self.given(TOKEN);
        let own_token =
            self.previous(TOKEN).map_or_else(|| Uuid::new_v4().simple().to_string(), str::to_owned);
        let own_url = addresses.database.if_own().map(plain_url);
        let own_urls = addresses.own_urls();
        let variables = [
            ("DATABASE_URL", own_url.as_deref()),
            (DEV_URL, addresses.database.if_own()),
            (DEV_URLS, own_urls.as_deref()),
            ("KAFKA_BROKERS", addresses.brokers.if_own()),
            ("CONSUMER_NAME", Some(consumer)),
            (CONSOLE_URL, Some(console_url)),
            (TOKEN, given_token.is_none().then_some(own_token.as_str())),
        ];

        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&self.variables_file)?;
        for (name, value) in variables {
            if let Some(value) = value {
                writeln!(file, "export {name}={value}")?;
            }
        }
        for (name, value) in addresses.service_variables() {
            writeln!(file, "export {name}='{value}'")?;
        }
        if let (Some(url), Some(brokers)) = (&own_url, addresses.brokers.if_own()) {
            for (name, value) in spring_variables(url, brokers) {
                writeln!(file, "export {name}='{value}'")?;
            }
        }
        Ok(given_token.unwrap_or(own_token))
    }

    /// [`Running::find`] trusts the saved variables until the returned file is closed.
    pub(super) async fn mark_running(&self) -> anyhow::Result<File> {
        let file = File::open(&self.variables_file)?;
        Ok(tokio::task::spawn_blocking(|| file.lock().map(|()| file)).await??)
    }
}

/// A new id has the form of Kafka's own ids, which are 22 characters of URL-safe Base64.
fn read_or_create_cluster_id(path: &Path) -> anyhow::Result<String> {
    let stored = std::fs::read_to_string(path).unwrap_or_default();
    if !stored.trim().is_empty() {
        return Ok(stored.trim().to_owned());
    }

    let id = format!("brew-dev-{:.12}A", Uuid::new_v4().simple().to_string());
    std::fs::write(path, &id).with_context(|| format!("failed to write {}", path.display()))?;
    Ok(id)
}

/// A copy of the folder names the original's data and processes, which it must neither use nor delete.
fn claim(root: &Path, profile: &Profile) -> anyhow::Result<()> {
    let here = root.canonicalize()?;
    let read_home = |root: &Path| std::fs::read_to_string(root.join("dev.home")).ok().map(PathBuf::from);

    if let Some(home) = read_home(root).filter(|home| *home != here) {
        ensure!(
            read_home(&home).is_none(),
            "{} is a copy of {}; delete the copy to start with new servers",
            here.display(),
            home.display()
        );
        own::follow_move(profile, &home, &here)?;
    }
    Ok(std::fs::write(root.join("dev.home"), here.as_os_str().as_encoded_bytes())?)
}
