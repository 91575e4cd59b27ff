//! The connections with which `doctor` checks an outbox. The outboxes of one database share them, because connecting
//! takes longer than all checks.

use database::ConnectionString;
use outbox::{Error, Session, SessionOptions, Settlement, connection::connect_as, shared::use_schema};
use relay::Delivery;
use secrecy::ExposeSecret;
use tokio_postgres::Client;

use super::{query::texts, report::Report};
use crate::{
    migrate::SEARCH_PATH_FIX,
    names::{self, NamedOutbox},
    settings::{Settings, SourceSettings},
};

/// With the relay's `application_name`, these connections would count as running publishers.
pub(super) const APPLICATION: &str = "brew-doctor";

pub(super) struct Connections {
    /// A connection to `direct_url`.
    pub(super) direct: Client,
    /// A connection to `url`, if that is another URL. Workers use it, and its login can differ.
    pub(super) worker: Option<Client>,
    /// All outboxes of the database.
    pub(super) outboxes: Vec<NamedOutbox>,
    has_claimed: bool,
    version: String,
    /// Both URLs without their schemas. It is `None` behind a pooler, where the search path must not be changed.
    server: Option<[ConnectionString; 2]>,
}

/// The URLs of a source.
struct Urls {
    worker: SessionOptions,
    direct: SessionOptions,
}

impl Urls {
    fn of(settings: &Settings, source: &SourceSettings) -> Self {
        let direct = settings.direct_session(source);
        let url = source.url.expose_secret().to_owned();
        Self { worker: SessionOptions { url, prepared: false, ..direct.clone() }, direct }
    }

    fn parsed(&self) -> Option<[ConnectionString; 2]> {
        Some([self.worker.url.parse().ok()?, self.direct.url.parse().ok()?])
    }

    fn server(&self) -> Option<[ConnectionString; 2]> {
        Some(self.parsed()?.map(ConnectionString::without_schema))
    }

    /// The schema that both URLs name.
    fn schema(&self) -> Option<String> {
        let [worker, direct] = self.parsed()?;
        direct.search_path_schema().filter(|schema| worker.get("schema") == Some(schema)).map(str::to_owned)
    }
}

impl Connections {
    /// Connects to the outbox of `source`, with the `previous` connections if they lead to the same database. Checks
    /// that `url` and `direct_url` lead to the same outbox.
    pub(super) async fn to(
        previous: Option<Self>,
        settings: &Settings,
        source: &SourceSettings,
        report: &mut Report,
    ) -> Result<Self, Error> {
        let urls = Urls::of(settings, source);
        let reusable =
            previous.filter(|previous| previous.server.is_some() && previous.server == urls.server());
        let connections = match (reusable, urls.schema()) {
            (Some(previous), Some(schema)) => previous.moved_to(&schema).await?,
            _ => Self::open(&urls, source, report).await?,
        };
        report.ok(format_args!("connected to Postgres {}", connections.version));
        let identity = "select concat_ws('.', current_database(), to_regclass('outbox')::oid)";
        if let Some(worker) = &connections.worker
            && texts(worker, identity).await? != texts(&connections.direct, identity).await?
        {
            report.problem(
                "url and direct_url lead to different outboxes",
                "give both the same database and schema",
            );
        }
        Ok(connections)
    }

    /// Also reports the settings that do not work behind a pooler.
    async fn open(urls: &Urls, source: &SourceSettings, report: &mut Report) -> Result<Self, Error> {
        let parsed = urls.worker.url.parse::<ConnectionString>().ok();
        for parameter in parsed.iter().flat_map(ConnectionString::ignored) {
            let fix = if parameter == "search_path" { SEARCH_PATH_FIX } else { "remove it" };
            report.warning(format_args!("the URL parameter {parameter} is ignored"), fix);
        }
        let worker = match urls.worker.url == urls.direct.url {
            true => None,
            false => Some(connect_as(&urls.worker, APPLICATION).await?),
        };
        let direct = connect_as(&urls.direct, APPLICATION).await?;
        let is_worker_direct = outbox::connection::is_direct(worker.as_ref().unwrap_or(&direct)).await?;
        if !is_worker_direct {
            if source.prepared_statements && !parsed.is_some_and(|url| url.names_pooler()) {
                let fix = "set prepared_statements = false, unless the pooler supports them (PgBouncer 1.21)";
                report.warning("statements are prepared behind a pooler", fix);
            }
            if source.delivery == Delivery::ExactlyOnce {
                report
                    .problem("exactly-once delivery is set behind a pooler", "point url at Postgres itself");
            }
        }
        let is_direct = outbox::connection::is_direct(&direct).await?;
        if !is_direct {
            report.warning(
                "a pooler prevents LISTEN, partition maintenance and CDC",
                "point direct_url at Postgres itself",
            );
        }
        Ok(Self {
            version: texts(&direct, "show server_version").await?.concat(),
            outboxes: names::outboxes(&direct).await?,
            server: urls.server().filter(|_| is_direct && is_worker_direct),
            has_claimed: false,
            direct,
            worker,
        })
    }

    async fn moved_to(self, schema: &str) -> Result<Self, Error> {
        for client in self.worker.iter().chain([&self.direct]) {
            use_schema(client, schema).await?;
            // Wait for locks, because the caller limits the time of all checks.
            client.batch_execute("set lock_timeout = 0").await?;
        }
        Ok(self)
    }

    /// Checks that a relay worker could publish. A worker locks shards and publishes their rows in one transaction,
    /// called a claim. This check runs a claim with an empty list of shards. One claim per connection is enough,
    /// because the checks for drift and for privileges cover what can differ between the outboxes of a database.
    pub(super) async fn try_claim(
        &mut self,
        settings: &Settings,
        source: &SourceSettings,
    ) -> Result<(), Error> {
        if !self.has_claimed {
            let options = Urls::of(settings, source).worker;
            let mut session = Session::on(connect_as(&options, APPLICATION).await?, &options).await?;
            session.poll().await?;
            session.lock_shards(&[], 0, 0).await?.settle(Settlement::default()).await?;
            self.has_claimed = true;
        }
        Ok(())
    }
}
