//! Opens, checks and closes a connection pool.

use std::{collections::BTreeMap, pin::Pin, time::Duration};

use opentelemetry::{KeyValue, global, metrics::AsyncInstrument};
use sea_orm::{
    ConnectOptions, Database, DatabaseConnection, DbErr, RuntimeErr,
    sqlx::{self, ConnectOptions as _, Connection, PgConnection, Row, postgres::PgConnectOptions},
};
use secrecy::ExposeSecret;

use crate::{
    ConnectionString, Error, Gate, Options, connect_options, gate, primary,
    schema::{SCHEMA_STATE, UNREACHED_SCHEMA, WantedSchema},
    session,
    timeout::TIMED_OUT,
};

/// The time allowed for opening a connection. It is long enough to open the whole pool at once on a busy machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeouts that Postgres applies to the pool's sessions. A cancelled request occupies its connection until its
/// statement ends. Without these timeouts, requests that wait for one locked row could exhaust the pool.
const SERVER_TIMEOUTS: [(&str, &str); 2] = [("lock_timeout", "5s"), ("statement_timeout", "50s")];

/// Creates a pool that connects at first use. Its transactions keep the database's default isolation level.
///
/// By default, the pool uses only a server that accepts writes. To allow a read-only server, set the URL's
/// `target_session_attrs` to `any` or `read-only`.
///
/// # Errors
/// Returns an error if the URL is malformed, or if its `password_file` or `password_command` fails.
pub async fn connect(options: &Options) -> Result<DatabaseConnection, Error> {
    open(options, SERVER_TIMEOUTS.into()).await
}

/// Like [`connect`], but also applies Brew's [`session`] settings and makes the planner use cached plans with index
/// scans. Use it only for a service whose queries can all use an index.
///
/// Without these settings, a statement with array parameters has one of two problems. Postgres either plans it again on
/// every call, or keeps a sequential scan that was chosen while the table was small. Bitmap scans are disabled because
/// each such scan revisits the dead entries of a partial index until vacuum removes them.
pub async fn connect_for_lookups(options: &Options) -> Result<DatabaseConnection, Error> {
    const PLANS: [(&str, &str); 5] = [
        ("plan_cache_mode", "force_generic_plan"),
        ("enable_seqscan", "off"),
        ("enable_bitmapscan", "off"),
        ("enable_hashjoin", "off"),
        ("enable_mergejoin", "off"),
    ];
    open(options, session::SETTINGS.into_iter().chain(SERVER_TIMEOUTS).chain(PLANS).collect()).await
}

/// Creates a pool that applies `settings` to each new session.
pub(crate) async fn open(
    options: &Options,
    settings: BTreeMap<&str, &str>,
) -> Result<DatabaseConnection, Error> {
    let parsed: ConnectionString = options.url.expose_secret().parse().map_err(|_| Error::Url)?;
    for parameter in parsed.ignored() {
        tracing::warn!(parameter, "ignoring an unsupported parameter in the database URL");
    }
    let urls = parsed.sqlx_urls();
    // Discard the driver's parse error, because it would quote the URL with its password.
    let servers = urls.iter().map(|url| url.parse().map(adjust).map_err(|_| Error::Url));
    let servers = servers.collect::<Result<Vec<_>, _>>()?;
    let needs_primary = parsed.needs_primary();
    let schema = WantedSchema::of(&parsed);
    if let Some(mut password) = parsed.rotating_password() {
        let unreadable = |error: credentials::Error| RuntimeErr::Internal(error.to_string());
        password.secret().await.map_err(unreadable).map_err(DbErr::Conn)?;
    }
    let timeout = CONNECT_TIMEOUT.max(Duration::from_millis(options.acquire_timeout_ms));
    // Apply the settings only on direct connections, because behind a pooler other clients would inherit them. On a
    // direct connection, `application_name` comes from the start-up packet, so `pg_settings` shows its `source` as
    // `client`. A pooler cannot forward the client's start-up packet, so the `source` is different behind a pooler.
    let configure = format!(
        "{} and exists (select from pg_settings where name = 'application_name' and source = 'client')",
        session::set_sql(settings, false)
    );
    let mut connect = ConnectOptions::new(urls.first().ok_or(Error::Url)?);
    connect
        .max_connections(options.max_connections)
        .acquire_timeout(timeout)
        .connect_lazy(true)
        .map_sqlx_postgres_opts(adjust)
        .map_sqlx_postgres_pool_opts(move |pool| {
            let configure = configure.clone();
            let schema = schema.clone();
            pool.after_connect(move |connection, _| {
                Box::pin(prepare(connection, configure.clone(), needs_primary, schema.clone()))
            })
            .after_release(move |connection, _| Box::pin(responds(connection, needs_primary)))
        })
        .sqlx_logging(false);
    let db = Database::connect(connect).await?;
    connect_options::follow(db.get_postgres_connection_pool().clone(), servers, &parsed).await;
    register_pool_gauge(&db);
    Ok(db)
}

fn adjust(server: PgConnectOptions) -> PgConnectOptions {
    let name = server.get_application_name().unwrap_or("brew-service").to_owned();
    // Do not send `extra_float_digits`, because poolers reject it as a start-up parameter. Since Postgres 12, the
    // default value prints floats without loss.
    server.extra_float_digits(None).application_name(&name).disable_statement_logging()
}

/// Prepares a new connection by running `sql`. First checks that the session has reached `schema`, and with
/// `needs_primary` that the server accepts writes. If a step fails, the pool closes the connection and opens another.
async fn prepare(
    connection: &mut PgConnection,
    sql: String,
    needs_primary: bool,
    schema: Option<WantedSchema>,
) -> Result<(), sqlx::Error> {
    if needs_primary {
        primary::require(&mut *connection).await?;
    }
    if let Some(schema) = schema {
        let state = sqlx::Executor::fetch_one(&mut *connection, SCHEMA_STATE).await?;
        if !schema.is_reached(state.try_get(0)?, state.try_get(1)?) {
            return Err(sqlx::Error::Configuration(format!("the connection must {UNREACHED_SCHEMA}").into()));
        }
    }
    sqlx::Executor::execute(connection, sqlx::AssertSqlSafe(sql)).await.map(drop)
}

/// How long the server may take to respond when a connection is returned to the pool. This exceeds `lock_timeout`,
/// because the statement of a cancelled request may still be waiting for a lock.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(6);

/// Checks a connection that returns to the pool. Fails if the server does not respond within [`RELEASE_TIMEOUT`]. After
/// a failed check, the pool closes the socket.
///
/// sqlx pings each returned connection without a timeout. If the server has become unreachable, that connection would
/// count against the pool's size until TCP gives up, which takes 15 minutes on Linux.
async fn responds(connection: &mut PgConnection, needs_primary: bool) -> Result<bool, sqlx::Error> {
    // Check again that the server accepts writes. A switchover can make the old primary read-only without ending its
    // sessions.
    let check =
        async { if needs_primary { primary::require(connection).await } else { connection.ping().await } };
    tokio::time::timeout(RELEASE_TIMEOUT, check).await.map_err(std::io::Error::from)??;
    Ok(true)
}

/// How long [`close`] waits for running statements. Without a limit, it would hang if the server is unreachable.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Closes a pool, and waits up to 2 seconds for running statements.
pub async fn close(db: DatabaseConnection) {
    match tokio::time::timeout(CLOSE_TIMEOUT, db.close()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "failed to close the connection pool"),
        Err(_) => tracing::warn!("timed out closing the connection pool; abandoning unfinished statements"),
    }
}

/// Registers the gauge that reports the pool's idle and used connections at each scrape.
fn register_pool_gauge(db: &DatabaseConnection) {
    let metric = telemetry::catalogue::DB_CONNECTIONS;
    let pool = db.get_postgres_connection_pool().clone();
    let callback = move |gauge: &dyn AsyncInstrument<f64>| {
        let idle = u32::try_from(pool.num_idle()).unwrap_or(u32::MAX);
        gauge.observe(f64::from(idle), &[KeyValue::new("state", "idle")]);
        gauge.observe(f64::from(pool.size().saturating_sub(idle)), &[KeyValue::new("state", "used")]);
    };
    let meter = global::meter("brew");
    meter.f64_observable_gauge(metric.name).with_description(metric.help).with_callback(callback).build();
}

/// Returns a readiness check. The check fails if the database does not answer within the acquire timeout. By default,
/// it also fails if the database is read-only. The URL's `target_session_attrs` can allow a read-only server.
pub fn pinger(db: DatabaseConnection, options: &Options) -> impl Fn() -> PingFuture + use<> {
    let wait = Duration::from_millis(options.acquire_timeout_ms);
    let needs_primary =
        options.url.expose_secret().parse().is_ok_and(|url: ConnectionString| url.needs_primary());
    // Without the gate, every check that timed out would abandon its connection attempt.
    let gate = std::sync::Arc::new(Gate::single(db.clone(), options));
    move || {
        let db = db.clone();
        let gate = gate.clone();
        let ping = async move {
            let _permit = gate.enter().await?;
            if !needs_primary {
                return db.ping().await;
            }
            primary::require(db.get_postgres_connection_pool()).await.map_err(gate::sqlx_error)
        };
        Box::pin(async move { Ok(tokio::time::timeout(wait, ping).await.map_err(|_| TIMED_OUT)??) })
    }
}

type PingFuture = Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;
