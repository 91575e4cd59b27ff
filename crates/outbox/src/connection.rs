//! Opens every tokio-postgres connection, and applies the [`database::session`] settings to it.

use std::time::Duration;

use database::{
    ConnectionString,
    internal::{SCHEMA_STATE, UNREACHED_SCHEMA, WantedSchema},
};
use postgres_native_tls::TlsStream;
use tokio_postgres::{Client, Config, Connection, Socket, config::TargetSessionAttrs};

use crate::{Error, SessionOptions, tls};

const OLDEST_POSTGRES: u32 = 14;
/// The `application_name` by which a running publisher is recognised.
pub(crate) const RELAY: &str = "brew-relay";
/// The query of [`is_direct`].
pub(crate) const IS_DIRECT: &str =
    "select source = 'client' and setting like 'brew%' from pg_settings where name = 'application_name'";

/// Connects to the primary server with the timeouts that a relay uses. The connection ends when the client is dropped.
///
/// # Errors
/// Returns an error if the URL is invalid, or the server is unreachable, read-only or older than Postgres 14.
pub async fn connect(options: &SessionOptions) -> Result<Client, Error> {
    connect_as(options, RELAY).await
}

/// Connects like [`connect`], with another `application_name`, which must start with `brew`.
///
/// # Errors
/// Returns the same errors as [`connect`].
pub async fn connect_as(options: &SessionOptions, application: &str) -> Result<Client, Error> {
    let (client, connection) = connect_undriven(options, application).await?;
    tokio::spawn(drive(connection));
    Ok(client)
}

/// Connects to the first server in `url` that accepts writes. The client is meant for [`install`](crate::install()).
///
/// # Errors
/// Returns the same errors as [`connect`].
pub async fn connect_to_primary(url: &str) -> Result<Client, Error> {
    const TIMEOUT: Duration = Duration::from_secs(30);
    let connecting = connect_to(url, |config| {
        config
            .connect_timeout(TIMEOUT / 6)
            .target_session_attrs(TargetSessionAttrs::ReadWrite)
            .application_name("brew");
    });
    let (client, connection) =
        tokio::time::timeout(TIMEOUT, connecting).await.map_err(|_| Error::Silent(TIMEOUT))??;
    check_version(&connection)?;
    tokio::spawn(drive(connection));
    Ok(client)
}

/// Runs the connection until its client is dropped. A connection error is only logged, because the client's queries
/// fail too.
pub(crate) async fn drive(connection: Connection<Socket, TlsStream<Socket>>) {
    if let Err(error) = connection.await {
        tracing::debug!(%error, "outbox session ended");
    }
}

/// Like [`connect`], but spawns no task for the connection. The caller must poll the returned `Connection`.
pub(crate) async fn connect_undriven(
    options: &SessionOptions,
    application: &str,
) -> Result<(Client, Connection<Socket, TlsStream<Socket>>), Error> {
    let connecting = connect_to(&options.url, |config| {
        config
            .connect_timeout(options.connect_timeout)
            .keepalives_idle(options.keepalive / 2)
            .keepalives_interval(options.keepalive / 6)
            .keepalives_retries(3)
            .tcp_user_timeout(options.keepalive)
            .target_session_attrs(TargetSessionAttrs::ReadWrite)
            .application_name(application);
    });
    // tokio-postgres applies its timeout to each address of each host, and only until the socket is connected.
    // Authentication could hang indefinitely without this overall limit.
    let limit = options.keepalive.max(options.connect_timeout * 2);
    let (client, connection) =
        tokio::time::timeout(limit, connecting).await.map_err(|_| Error::Silent(limit))??;
    check_version(&connection)?;
    Ok((client, connection))
}

fn check_version(connection: &Connection<Socket, TlsStream<Socket>>) -> Result<(), Error> {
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
    let configure = async {
        check_schema(&client, url).await?;
        Ok::<_, Error>(configure_session(&client, &database::session::session_sql()).await?)
    };
    tokio::select! {
        configured = configure => configured?,
        ended = &mut connection => return Err(ended.err().map_or(Error::StreamEnded, Error::from)),
    };
    Ok((client, connection))
}

/// Fails if the session would use another schema than `url` names, and so possibly another outbox.
async fn check_schema(client: &Client, url: &str) -> Result<(), Error> {
    let Some(schema) = url.parse().ok().as_ref().and_then(WantedSchema::of) else { return Ok(()) };
    let state = client.query_typed_one(SCHEMA_STATE, &[]).await?;
    match schema.is_reached(state.try_get(0)?, state.try_get(1)?) {
        true => Ok(()),
        false => Err(Error::Invalid { field: "the connection", rule: UNREACHED_SCHEMA }),
    }
}

/// Returns the schema in which `url` installs an outbox. `client` must be connected to `url`.
///
/// # Errors
/// Returns an error if the query fails.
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
///
/// # Errors
/// Returns an error if a query fails.
pub async fn is_direct(client: &Client) -> Result<bool, tokio_postgres::Error> {
    client.query_typed_one(IS_DIRECT, &[]).await?.try_get(0)
}

/// Has Postgres end the session once its client has been silent for `limit`, so that a frozen process loses its
/// session-level advisory locks. Behind a pooler, this does nothing.
///
/// # Errors
/// Returns an error if a query fails.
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
///
/// # Errors
/// Returns an error if a query fails.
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
