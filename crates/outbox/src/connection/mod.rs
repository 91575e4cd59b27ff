//! Opens every tokio-postgres connection, and applies the [`database::session`] settings to it.
//!
//! Each connection from [`connect_as`] or [`connect_for_command`] has a watchdog, so its queries need no timeout
//! against a lost server. Clippy keeps Brew's own code from using [`connect_to`], which has none.

pub(crate) mod options;
mod traffic;
mod transport;
mod watchdog;

use std::time::Duration;

use database::{
    ConnectionString,
    schema::{SCHEMA_STATE, WantedSchema},
};
use futures::{FutureExt, TryStreamExt, future::BoxFuture, stream};
use postgres_native_tls::TlsStream;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::JoinSet,
};
use tokio_postgres::{AsyncMessage, Client, Config, Connection, Socket, config::TargetSessionAttrs};

use crate::{Error, tls};
use options::SessionOptions;
use transport::Transport;
use watchdog::Watchdog;

const COMMAND_LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
const OLDEST_POSTGRES: u32 = 14;
/// The `application_name` by which a running publisher is recognised.
pub(crate) const RELAY: &str = "brew-relay";
/// The query of [`is_direct`].
pub(crate) const IS_DIRECT: &str =
    "select source = 'client' and setting like 'brew%' from pg_settings where name = 'application_name'";

/// Runs a connection until its client is dropped, the connection fails, or the watchdog finds it lost.
pub(crate) type Driver = BoxFuture<'static, Result<(), Error>>;

/// How to connect to the primary server.
pub(crate) struct Primary {
    url: String,
    application: String,
    connect_timeout: Duration,
    /// tokio-postgres applies `connect_timeout` to each address of each host, and only until the socket is connected.
    /// Authentication could hang indefinitely without this overall limit.
    login_timeout: Duration,
    keepalive: Option<Duration>,
    check_interval: Duration,
}

impl Primary {
    pub(crate) fn for_session(options: &SessionOptions, application: &str) -> Self {
        Self {
            url: options.url.clone(),
            application: application.to_owned(),
            connect_timeout: options.connect_timeout,
            login_timeout: options.keepalive.max(options.connect_timeout * 2),
            keepalive: Some(options.keepalive),
            check_interval: watchdog::CHECK_INTERVAL,
        }
    }

    fn for_command(url: &str) -> Self {
        Self {
            url: url.to_owned(),
            application: "brew".to_owned(),
            connect_timeout: COMMAND_LOGIN_TIMEOUT / 6,
            login_timeout: COMMAND_LOGIN_TIMEOUT,
            keepalive: None,
            check_interval: watchdog::CHECK_INTERVAL,
        }
    }

    /// Connects with a watchdog. The caller must poll the driver, which calls `on_notification` for each NOTIFY.
    pub(crate) async fn open(
        self,
        on_notification: impl Fn() + Send + 'static,
    ) -> Result<(Client, Driver), Error> {
        let log_in = async {
            let (mut config, tls) = tls::parse_url(&self.url).await?;
            self.configure(&mut config);
            let transport = Transport::install(&mut config, tls::connector(&tls).await?);
            let (client, mut connection) = config.connect(transport.clone()).await?;

            check_version(&connection)?;
            run_on(&mut connection, prepare_session(&client, &self.url)).await?;
            let backend = run_on(&mut connection, watchdog::backend_pid(&client)).await?;
            Ok((client, connection, Watchdog { traffic: transport.traffic, backend }))
        };
        let (client, connection, watchdog) = within(self.login_timeout, Box::pin(log_in)).await?;

        let driver = async move {
            tokio::select! {
                biased;
                ended = receive_messages(connection, on_notification) => ended,
                lost = watchdog.until_lost(&self) => Err(lost),
            }
        };
        Ok((client, Box::pin(driver)))
    }

    async fn connect(self) -> Result<Client, Error> {
        let (client, driver) = self.open(|| ()).await?;
        tokio::spawn(drive(driver));
        Ok(client)
    }

    #[expect(clippy::disallowed_methods, reason = "the watchdog's own connection")]
    async fn open_unwatched(&self) -> Result<(Client, Connection<Socket, TlsStream<Socket>>), Error> {
        let log_in = connect_to(&self.url, |config| self.configure(config));
        let (client, connection) = within(self.login_timeout, log_in).await?;
        check_version(&connection)?;
        Ok((client, connection))
    }

    fn configure(&self, config: &mut Config) {
        config
            .connect_timeout(self.connect_timeout)
            .target_session_attrs(TargetSessionAttrs::ReadWrite)
            .application_name(&self.application);
        if let Some(keepalive) = self.keepalive {
            config
                .keepalives_idle(keepalive / 2)
                .keepalives_interval(keepalive / 6)
                .keepalives_retries(3)
                .tcp_user_timeout(keepalive);
        }
    }
}

/// Runs `work`, and fails with [`Error::Silent`] if the database takes longer than `limit`.
pub fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, Error>>,
) -> impl Future<Output = Result<T, Error>> {
    tokio::time::timeout(limit, work).map(move |result| result.unwrap_or(Err(Error::Silent(limit))))
}

/// Connects to the primary server as a publisher. The connection ends when the client is dropped.
///
/// # Errors
/// Returns an error if the URL is invalid, or the server is unreachable, read-only or older than Postgres 14.
pub async fn connect_for_relay(options: &SessionOptions) -> Result<Client, Error> {
    connect_as(options, RELAY).await
}

/// Connects like [`connect_for_relay`], with another `application_name`, which must start with `brew`.
pub async fn connect_as(options: &SessionOptions, application: &str) -> Result<Client, Error> {
    Primary::for_session(options, application).connect().await
}

/// Connects to the first server in `url` that accepts writes.
pub async fn connect_for_command(url: &str) -> Result<Client, Error> {
    Primary::for_command(url).connect().await
}

/// Like [`connect_for_command`], for a test that should not wait for the watchdog's usual interval.
pub async fn connect_with_check_interval(url: &str, check_interval: Duration) -> Result<Client, Error> {
    Primary { check_interval, ..Primary::for_command(url) }.connect().await
}

/// Connects for a session that will hold a leader's lock, and [limits its silence](limit_silence). Dropping the
/// returned task closes the connection, even during a query.
pub(crate) async fn connect_as_leader(options: &SessionOptions) -> Result<(Client, JoinSet<()>), Error> {
    let (client, driver) = Primary::for_session(options, RELAY).open(|| ()).await?;
    let mut task = JoinSet::new();
    task.spawn(drive(driver));
    limit_silence(&client, options.idle_in_transaction_timeout).await?;
    Ok((client, task))
}

/// Only logs the driver's error, because the client's queries fail too.
async fn drive(driver: Driver) {
    if let Err(error) = driver.await {
        tracing::debug!(error = telemetry::chain(&error), "outbox session ended");
    }
}

async fn receive_messages(
    mut connection: Connection<Socket, impl AsyncRead + AsyncWrite + Unpin>,
    on_notification: impl Fn(),
) -> Result<(), Error> {
    let mut messages = stream::poll_fn(|context| connection.poll_message(context));
    while let Some(message) = messages.try_next().await? {
        match message {
            AsyncMessage::Notification(_) => on_notification(),
            AsyncMessage::Notice(notice) => tracing::info!("{}", database::reason(&notice)),
            _ => {}
        }
    }
    Ok(())
}

/// Runs `queries` on a connection that has no task of its own.
async fn run_on<T>(
    connection: &mut Connection<Socket, impl AsyncRead + AsyncWrite + Unpin>,
    queries: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::select! {
        result = queries => result,
        ended = connection => Err(ended.err().map_or(Error::StreamEnded, Error::from)),
    }
}

fn check_version(connection: &Connection<Socket, impl AsyncRead + AsyncWrite + Unpin>) -> Result<(), Error> {
    let version = connection.parameter("server_version").unwrap_or_default();
    let major =
        version.split(|c: char| !c.is_ascii_digit()).next().and_then(|major| major.parse::<u32>().ok());
    if major.is_some_and(|major| major < OLDEST_POSTGRES) {
        return Err(Error::Invalid { field: "the server", rule: "run Postgres 14 or later" });
    }
    Ok(())
}

/// Connects to `url` (see [`SessionOptions::url`]) after `set` has adjusted the configuration. The caller must poll the
/// returned `Connection`. On a direct connection whose `application_name` starts with `brew`, this function also
/// applies Brew's session settings. Behind a pooler, it does not.
///
/// # Errors
/// Returns an error if the URL is invalid, if the server is unreachable or refuses the connection, or if a
/// pooler has ignored the URL's schema.
pub async fn connect_to(
    url: &str,
    set: impl FnOnce(&mut Config),
) -> Result<(Client, Connection<Socket, TlsStream<Socket>>), Error> {
    let (mut config, tls) = tls::parse_url(url).await?;
    set(&mut config);
    let (client, mut connection) = config.connect(tls::connector(&tls).await?).await?;
    run_on(&mut connection, prepare_session(&client, url)).await?;
    Ok((client, connection))
}

async fn prepare_session(client: &Client, url: &str) -> Result<(), Error> {
    check_schema(client, url).await?;
    configure_session(client, &database::session::session_sql()).await?;
    Ok(())
}

/// Fails if the session would use another schema than `url` names, and so possibly another outbox.
async fn check_schema(client: &Client, url: &str) -> Result<(), Error> {
    let Some(schema) = url.parse().ok().as_ref().and_then(WantedSchema::of) else { return Ok(()) };
    let state = client.query_typed_one(SCHEMA_STATE, &[]).await?;
    match schema.is_reached(state.try_get(0)?, state.try_get(1)?) {
        true => Ok(()),
        false => Err(Error::UnreachedSchema),
    }
}

/// Returns the schema in which `url` installs an outbox. `client` must be connected to `url`.
pub async fn own_schema(client: &Client, url: &str) -> Result<Option<String>, Error> {
    let Ok(url) = url.parse::<ConnectionString>() else { return Ok(None) };
    let state = client.query_typed_one(SCHEMA_STATE, &[]).await?;
    Ok(WantedSchema::resolve(&url, state.try_get(0)?).map(str::to_owned))
}

/// Whether the client is connected directly to Postgres, and not through a pooler.
///
/// The check uses `pg_settings.source`, which records where each setting came from. Brew sends its `application_name`
/// in the startup packet, so the `source` of that setting is `client` on a direct connection. A pooler opens the server
/// connection itself, so it has to drop the name or apply it with `SET`.
pub async fn is_direct(client: &Client) -> Result<bool, tokio_postgres::Error> {
    client.query_typed_one(IS_DIRECT, &[]).await?.try_get(0)
}

/// Has Postgres end the session once its client has been silent for `limit`, so that a frozen process loses its
/// session-level advisory locks. Behind a pooler, this does nothing.
pub async fn limit_silence(client: &Client, limit: Duration) -> Result<(), Error> {
    // Each setting covers one state: outside a transaction, inside one, and while the server sends a large result.
    // A transaction's own timeout is not enough, because it is set after `BEGIN` and an error undoes it.
    let settings = format!(
        "set idle_session_timeout = {limit}; set idle_in_transaction_session_timeout = {limit};
         set tcp_user_timeout = {limit}",
        limit = limit.as_millis()
    );
    configure_session(client, &settings).await?;
    Ok(())
}

/// Undoes [`limit_silence`], so that the connection can wait in a pool.
pub async fn allow_silence(client: &Client) -> Result<(), Error> {
    let settings =
        "set idle_session_timeout = 0; reset idle_in_transaction_session_timeout; reset tcp_user_timeout";
    configure_session(client, settings).await?;
    Ok(())
}

/// Runs `sql`, a statement whose effect lasts for the whole session, and returns true. Behind a pooler, it skips `sql`
/// and returns false, because the pooler's next client would inherit the effect. Every session-level `SET` must use
/// this function or [`IS_DIRECT`].
pub(crate) async fn configure_session(client: &Client, sql: &str) -> Result<bool, tokio_postgres::Error> {
    let direct = is_direct(client).await?;
    if direct {
        client.batch_execute(sql).await?;
    }
    Ok(direct)
}
