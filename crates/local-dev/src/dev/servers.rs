//! Chooses between the user's servers and the ones that `brewctl dev` starts.

use std::{io::IsTerminal, net::IpAddr};

use anyhow::{Context, anyhow, ensure};
use database::ConnectionString;
use operations::Database;
use telemetry::output::note;
use tokio_util::sync::CancellationToken;

use super::{
    addresses::{APPLICATION, Address, Addresses},
    plan::Service,
    workspace::Workspace,
};
use crate::local::{self, own};

/// The servers that the user's variables name.
pub(super) struct Given {
    database: Option<String>,
    brokers: Option<String>,
    /// The hosts of those servers that are on other machines.
    remote_hosts: Vec<String>,
}

/// What the user has agreed to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Consent {
    None,
    /// A script may always pass `--yes` for a remote server, so this never takes an outbox from another cluster.
    ToRemoteServers,
    /// `--yes`, with only local servers.
    ToAnyOutbox,
}

impl Given {
    pub(super) fn from_environment(workspace: &Workspace, services: &[Service]) -> anyhow::Result<Self> {
        let database = workspace.given_database();
        ensure!(
            database.is_none() || services.is_empty(),
            "--database creates databases only on the Postgres that `brewctl dev` starts; unset DATABASE_URL"
        );

        let brokers = workspace.given("KAFKA_BROKERS").map(|list| messaging::parse_brokers(&list));
        let brokers = brokers.transpose().map_err(|why| anyhow!("KAFKA_BROKERS: {why}"))?;

        let remote_hosts = remote_hosts(database.as_deref(), brokers.as_deref())?;
        ensure!(
            brokers.is_some() || remote_hosts.is_empty(),
            "DATABASE_URL is not local, so its events would be lost to a local Kafka; unset it, or also set \
             KAFKA_BROKERS"
        );
        Ok(Self { database, brokers, remote_hosts })
    }

    /// Asks on every start, because a receiver would also take events from the consumer's real replicas.
    pub(super) async fn consent(&self, has_yes: bool) -> anyhow::Result<Consent> {
        if self.remote_hosts.is_empty() {
            return Ok(if has_yes { Consent::ToAnyOutbox } else { Consent::None });
        }
        if has_yes {
            return Ok(Consent::ToRemoteServers);
        }

        note(format_args!(
            "DATABASE_URL or KAFKA_BROKERS names a server that is not local: {}\n\
             `brewctl dev` would install its tables or topics there, and publish and consume events.",
            self.remote_hosts.join(", ")
        ));
        ensure!(std::io::stdin().is_terminal(), "unset the variable for a local server, or pass --yes");
        note("Continue? [y/N]");
        let answer = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await?.transpose()?;

        let answer = answer.unwrap_or_default().trim().to_lowercase();
        ensure!(answer == "y" || answer == "yes", "nothing was changed");
        Ok(Consent::ToRemoteServers)
    }
}

fn remote_hosts(database: Option<&str>, brokers: Option<&str>) -> anyhow::Result<Vec<String>> {
    let database: Option<ConnectionString> = database.map(str::parse).transpose().context("DATABASE_URL")?;
    let lists = database.iter().flat_map(|url| [url.get("host"), url.get("hostaddr")]).flatten();
    let database_hosts = lists.flat_map(|list| list.split(','));
    let brokers = brokers.iter().flat_map(|list| list.split(','));
    let broker_hosts = brokers.map(|broker| broker.rsplit_once(':').map_or(broker, |(host, _)| host));

    Ok(database_hosts.chain(broker_hosts).filter(|host| !is_local(host)).map(str::to_owned).collect())
}

fn is_local(host: &str) -> bool {
    let is_socket = host.starts_with('/');
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    is_socket || host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

/// Starts the servers that are not given. Each gets its last port again if that is free.
pub(super) async fn start(
    workspace: &Workspace,
    given: &Given,
    services: &[Service],
    schema: Option<&str>,
    stop: &CancellationToken,
) -> anyhow::Result<Addresses> {
    let has_docker =
        (given.database.is_none() || given.brokers.is_none()) && local::has_docker().await.is_ok();

    ensure_not_stopped(stop)?;
    let mut named = Vec::new();
    let database = match &given.database {
        Some(url) => Address::given("postgres", "DATABASE_URL", &with_schema(url.clone(), schema)?),
        None => {
            let port = workspace.previous_port("DATABASE_URL");
            let server = own::start_postgres(&workspace.profile, has_docker, port).await?;
            for Service { database: name, .. } in services {
                let url = create_database(&server.url, name, schema).await?;
                named.push(Database { name: name.clone(), url });
            }

            let url = match named.first() {
                Some(first) => first.url.clone(),
                None => create_database(&server.url, APPLICATION, schema).await?,
            };
            Address::own("postgres", url, &server.what)
        }
    };

    ensure_not_stopped(stop)?;
    let brokers = match &given.brokers {
        Some(brokers) => Address::given("kafka", "KAFKA_BROKERS", brokers),
        None => {
            let port = workspace.previous_port("KAFKA_BROKERS");
            let server =
                own::start_kafka(&workspace.profile, has_docker, port, &workspace.cluster_id).await?;
            Address::own("kafka", server.brokers, &server.what)
        }
    };
    Ok(Addresses { database, named, brokers })
}

fn ensure_not_stopped(stop: &CancellationToken) -> anyhow::Result<()> {
    ensure!(!stop.is_cancelled(), "interrupted");
    Ok(())
}

/// Creates the database if it is missing. Returns its URL with the scheme `postgresql`, because SQLAlchemy refuses
/// `postgres`.
async fn create_database(server: &str, name: &str, schema: Option<&str>) -> anyhow::Result<String> {
    let client = operations::connect(server).await?;
    if client.query("select from pg_database where datname = $1", &[&name]).await?.is_empty() {
        client.batch_execute(&format!("create database \"{name}\"")).await?;
    }

    if schema.is_some() {
        pin_search_path(&client, name).await?;
    }
    with_schema(operations::database_url(server, name)?.replacen("postgres:", "postgresql:", 1), schema)
}

fn with_schema(url: String, schema: Option<&str>) -> anyhow::Result<String> {
    let Some(schema) = schema else { return Ok(url) };
    ConnectionString::with_schema(&url, schema).context("--schema")
}

/// Hides Brew's schema from the application, as in production. By default, the role `brew` would see the schema `brew`,
/// and create its tables there. The setting is for the whole server, so it covers the databases that the application
/// creates. A database's own search path overrides it, and stays, because the application may depend on it.
async fn pin_search_path(client: &tokio_postgres::Client, database: &str) -> anyhow::Result<()> {
    client.batch_execute("alter role all set search_path = public").await?;

    let sql = "
        select setting from pg_db_role_setting join pg_database d on d.oid = setdatabase, unnest(setconfig) setting
         where datname = $1 and setrole = 0 and starts_with(setting, 'search_path=')
           and setting <> 'search_path=public'";
    if let Some(row) = client.query_opt(sql, &[&database]).await? {
        let setting: &str = row.try_get("setting")?;
        note(format_args!(
            "warning: the database {database} has {setting}, so SQL without Brew's schema may work only here; to \
             change that, run: alter database \"{database}\" set search_path = public"
        ));
    }
    Ok(())
}

pub(super) async fn reset(workspace: &Workspace, given: &Given) -> anyhow::Result<()> {
    local::discard(&workspace.profile).await?;
    note("deleted the data of the servers that `brewctl dev` has started in this folder");

    match (given.database.is_some(), given.brokers.is_some()) {
        (true, true) => note("DATABASE_URL and KAFKA_BROKERS keep their data"),
        (true, false) => {
            note("DATABASE_URL keeps its data, so its consumers will report a gap for the new topics")
        }
        (false, true) => {
            note("KAFKA_BROKERS keeps its data, so the handlers will get the topics' events again")
        }
        (false, false) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_and_sockets_are_local() {
        for url in ["postgres://localhost/app", "postgres://[::1]:1/app", "host=/run/postgresql dbname=app"] {
            assert_eq!(remote_hosts(Some(url), Some("127.0.0.1:1,[::1]:2")).unwrap(), [""; 0], "{url}");
        }
        for (url, host) in [
            ("postgres://localhost,db.invalid/app", "db.invalid"),
            ("postgres://localhost/app?hostaddr=192.0.2.1", "192.0.2.1"),
            ("postgres://localhost/app?host=db.invalid", "db.invalid"),
            ("postgres://localhost.invalid/app", "localhost.invalid"),
        ] {
            assert_eq!(remote_hosts(Some(url), None).unwrap(), [host], "{url}");
        }
        assert_eq!(remote_hosts(None, Some("localhost:1,kafka.invalid:2")).unwrap(), ["kafka.invalid"]);
    }
}
