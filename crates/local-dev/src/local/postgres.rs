//! Finds an external Postgres, or starts one in Docker or from the installed binaries.

use std::{
    os::unix::{
        fs::{PermissionsExt, chown},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, bail};
use nix::{
    sys::signal::Signal,
    unistd::{Uid, User},
};
use operations::{
    connect,
    shop::{DATABASES, existing_databases},
};
use telemetry::output::note;

use super::{
    compose,
    process::{Process, port_or_free},
    state::{Postgres, PostgresKind, State},
};
use crate::profile::Profile;

/// The name of the server's log file in the profile's folder.
pub(super) const LOG: &str = "postgres.log";
const USER: &str = "brew";
/// The SCRAM verifier of [`USER`]'s password, with one iteration instead of 4,096. Some drivers require 4,096.
const CHEAP_VERIFIER: &str = "SCRAM-SHA-256$1:YnJldw==\
    $yMwoVsOSMm01v2D8ih9HkXv5Hnkp6kufcbw8jpAsROY=:XE1vyJODhyJpIUFI0aqI9qOS0cMvKu0Dt0OnxBoKEiw=";
/// The Postgres setting that loads `pg_stat_statements`, with which `brewctl load` counts SQL statements.
const PRELOAD: &str = "shared_preload_libraries=pg_stat_statements";
/// Older versions of macOS lack `C.UTF-8`.
const LOCALE: &str = if cfg!(target_os = "linux") { "C.UTF-8" } else { "C" };
/// Where Debian, the PostgreSQL project's RPMs and Homebrew install a server, up to its major version. `dev/setup.sh`
/// has the same list.
const INSTALL_PREFIXES: [&str; 4] =
    ["/usr/lib/postgresql/", "/usr/pgsql-", "/opt/homebrew/opt/postgresql@", "/usr/local/opt/postgresql@"];

pub(crate) async fn start(profile: &Profile, docker: &Result<(), String>) -> anyhow::Result<Postgres> {
    if let Ok(url) = std::env::var("DATABASE_URL") {
        connect(&url).await.context("cannot connect to Postgres at DATABASE_URL")?;
        let what = "given by DATABASE_URL".to_owned();
        return Ok(Postgres { url, what, how: PostgresKind::Given });
    }
    let requested = std::env::var("BREW_POSTGRES").ok();
    let why_not = match (requested.as_deref(), docker) {
        (Some("system"), _) => "BREW_POSTGRES=system".to_owned(),
        (None, Err(why)) => why.clone(),
        (None | Some("compose"), Ok(())) => match in_docker(profile, None).await {
            Ok(postgres) => return Ok(postgres),
            Err(error) if requested.is_none() => {
                note("postgres: trying the system's binaries");
                format!("{error:#}")
            }
            Err(error) => return Err(error),
        },
        (Some("compose"), Err(why)) => bail!("BREW_POSTGRES=compose, but {why}"),
        (Some(other), _) => bail!("BREW_POSTGRES must be `compose` or `system`, not `{other}`"),
    };
    from_system(profile, &why_not, None).await
}

/// `make test` asks for this, because its tests log in thousands of times. An external server is never changed.
pub(crate) async fn cheapen_login_if_requested(postgres: &Postgres) -> anyhow::Result<()> {
    if std::env::var_os("BREW_TEST_CHEAP_LOGIN").is_none() || matches!(postgres.how, PostgresKind::Given) {
        return Ok(());
    }

    let admin = connect(&postgres.url).await?;
    Ok(admin.batch_execute(&format!("alter role {USER} password '{CHEAP_VERIFIER}'")).await?)
}

pub(crate) async fn stop(profile: &Profile, postgres: &Postgres) -> anyhow::Result<()> {
    match &postgres.how {
        PostgresKind::Given => Ok(()),
        PostgresKind::Compose => compose::stop(profile, "postgres").await,
        // SIGINT is Postgres' fast shutdown: it ends the sessions and checkpoints.
        PostgresKind::System { server, .. } => server.stop(Signal::SIGINT).await,
    }
}

/// Fails if an external server already has the shop's databases. The databases may belong to a real shop, and the lab
/// commands would write to them and later drop them.
pub(crate) async fn refuse_existing_databases(postgres: &Postgres) -> anyhow::Result<()> {
    let existing = match &postgres.how {
        PostgresKind::Given => existing_databases(&postgres.url).await?,
        PostgresKind::System { .. } | PostgresKind::Compose => return Ok(()),
    };
    if !existing.is_empty() {
        bail!(
            "the server at DATABASE_URL already has Brew databases ({}), which this command would use and \
             cleanup would drop; unset DATABASE_URL, or drop the databases if they are no longer needed",
            existing.join(", ")
        );
    }
    Ok(())
}

pub(super) async fn in_docker(profile: &Profile, preferred_port: Option<u16>) -> anyhow::Result<Postgres> {
    note("postgres: docker compose up ...");
    let [port] =
        compose::up(profile, "postgres", [("5432", "BREW_POSTGRES_PORT")], preferred_port, None).await?;
    let url = format!("postgres://{USER}:{USER}@127.0.0.1:{port}/postgres");
    Ok(Postgres { url, what: "PostgreSQL in Docker".to_owned(), how: PostgresKind::Compose })
}

pub(super) async fn from_system(
    profile: &Profile,
    why_not_docker: &str,
    preferred_port: Option<u16>,
) -> anyhow::Result<Postgres> {
    let bin = find_binaries().with_context(|| {
        format!(
            "no PostgreSQL on this machine ({why_not_docker}): install its server package, or start Docker"
        )
    })?;
    let data = data_folder(profile)?;
    let user = server_user()?;
    if !data.join("PG_VERSION").exists() {
        note("postgres: initdb ...");
        init_cluster(&bin, &data, user.as_ref())?;
    }
    let port = port_or_free(preferred_port)?;
    let url = format!("postgres://{USER}:{USER}@127.0.0.1:{port}/postgres");
    let mut command = as_user(&bin.join("postgres"), user.as_ref());
    command.arg("-D").arg(&data).args(["-p", &port.to_string()]).args(["-c", "listen_addresses=127.0.0.1"]);
    command.args(["-c", "unix_socket_directories=", "-c", "max_connections=300"]);
    // Allow 100 replication slots, because many tests run at once and each can use one.
    command.args(["-c", "max_replication_slots=100", "-c", "max_wal_senders=100"]);
    // Set `wal_level` only if ALTER SYSTEM has not set it, because a command-line value would override that setting.
    if !std::fs::read_to_string(data.join("postgresql.auto.conf")).is_ok_and(|set| set.contains("wal_level"))
    {
        command.args(["-c", "wal_level=logical"]);
    }
    if can_count_statements(&bin, &data, user.as_ref()) {
        command.args(["-c", PRELOAD]);
    }
    if profile.fast {
        command.args(["-c", "fsync=off", "-c", "full_page_writes=off", "-c", "synchronous_commit=off"]);
    }
    if profile.measured {
        command.args(["-c", "shared_buffers=1GB", "-c", "max_wal_size=8GB"]);
        command.args(["-c", "checkpoint_timeout=30min"]);
    }
    let log = profile.folder().join(LOG);
    let server = Process::start(&mut command, &log)?;
    server.wait_until_ready("PostgreSQL", &log, async || anyhow::Ok(connect(&url).await?)).await?;
    let version = std::fs::read_to_string(data.join("PG_VERSION")).unwrap_or_default();
    let what = format!("PostgreSQL {} from {} ({why_not_docker})", version.trim(), bin.display());
    Ok(Postgres { url, what, how: PostgresKind::System { data, bin, server } })
}

/// Returns whether `pg_stat_statements` is installed. It may be missing, because some distributions package it
/// separately. The check runs `postgres -C shared_memory_size`, which loads the preloaded libraries without starting a
/// server.
fn can_count_statements(bin: &Path, data: &Path, user: Option<&User>) -> bool {
    let mut command = as_user(&bin.join("postgres"), user);
    command.args(["-C", "shared_memory_size", "-c", PRELOAD, "-D"]).arg(data);
    command.output().is_ok_and(|output| output.status.success())
}

fn init_cluster(bin: &Path, data: &Path, user: Option<&User>) -> anyhow::Result<()> {
    let password = data.with_extension("password");
    std::fs::write(&password, USER)?;
    std::fs::create_dir_all(data)?;
    if let Some(user) = user {
        for path in [data, &password] {
            chown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw())).with_context(|| {
                format!("failed to change the owner of {} to {}", path.display(), user.name)
            })?;
        }
    }
    let mut pwfile = std::ffi::OsString::from("--pwfile=");
    pwfile.push(&password);
    let output = as_user(&bin.join("initdb"), user)
        .arg("-D")
        .arg(data)
        .args(["-U", USER, "-A", "scram-sha-256", "--locale", LOCALE, "-E", "UTF8", "--no-sync"])
        .arg(pwfile)
        .output()
        .context("failed to run initdb")?;
    std::fs::remove_file(&password)?;
    if !output.status.success() {
        std::fs::remove_dir_all(data)?;
        bail!("initdb: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

fn find_binaries() -> Option<PathBuf> {
    if let Some(requested) = std::env::var_os("BREW_POSTGRES_BIN") {
        return Some(requested.into());
    }

    let newest_first = (10..100).rev();
    let packaged =
        newest_first.flat_map(|major| INSTALL_PREFIXES.map(|prefix| format!("{prefix}{major}/bin")));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = packaged.map(PathBuf::from).chain(std::env::split_paths(&path));
    candidates.find(|bin| bin.join("initdb").exists() && bin.join("postgres").exists())
}

/// Returns the OS user to run the server as, or `None` for the current user. Postgres refuses to run as root, so if
/// this process is root, the user is `postgres` or else `nobody`.
fn server_user() -> anyhow::Result<Option<User>> {
    if !Uid::effective().is_root() {
        return Ok(None);
    }
    for name in ["postgres", "nobody"] {
        if let Some(user) = User::from_name(name)? {
            return Ok(Some(user));
        }
    }
    bail!("PostgreSQL refuses to run as root, and there is no user `postgres` or `nobody` to run it as")
}

fn as_user(program: &Path, user: Option<&User>) -> Command {
    let mut command = Command::new(program);
    // On macOS, the server refuses to start without a valid locale in its environment.
    command.current_dir("/").env("TZ", "UTC").env("LC_ALL", LOCALE);
    if let Some(user) = user {
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    command
}

/// Returns the Postgres data directory. It is in the profile's folder if the server's OS user can access that folder,
/// and otherwise in the system's temporary directory. The fallback is needed because the profile's folder may be in a
/// home directory that the server's user cannot enter.
fn data_folder(profile: &Profile) -> anyhow::Result<PathBuf> {
    if let Some(State { postgres: Some(Postgres { how: PostgresKind::System { data, .. }, .. }), .. }) =
        State::load(profile)?
    {
        return Ok(data);
    }
    let folder = profile.folder();
    std::fs::create_dir_all(&folder)?;
    let folder = folder.canonicalize()?;
    let open = folder
        .ancestors()
        .all(|path| std::fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o001 != 0));
    if open || !Uid::effective().is_root() {
        return Ok(folder.join("postgres"));
    }
    let outside = std::env::temp_dir().join(format!("brew-{}-{}", profile.profile, std::process::id()));
    note(format_args!(
        "postgres: the server's user cannot access {}, so the data is stored in {}",
        folder.display(),
        outside.display()
    ));
    Ok(outside)
}

/// Drops the shop's databases.
pub(crate) async fn drop_databases(url: &str) -> anyhow::Result<()> {
    let admin = connect(url).await?;
    for name in DATABASES {
        admin.batch_execute(&format!("drop database if exists {name} with (force)")).await?;
    }
    Ok(())
}
