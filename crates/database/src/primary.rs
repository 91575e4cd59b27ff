//! Keeps a pool connected to the Postgres primary. sqlx supports neither `target_session_attrs` nor URLs with several
//! hosts.

use std::time::Duration;

use sea_orm::sqlx::{self, ConnectOptions, Executor, PgConnection, PgPool, Row, postgres::PgConnectOptions};
use tokio::time::{sleep, timeout};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A server that does not answer within this time is treated as unreachable.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Checks that `server` accepts writes. Fails on a Postgres standby, and on any other read-only server.
pub(crate) async fn require(server: impl Executor<'_, Database = sqlx::Postgres>) -> Result<(), sqlx::Error> {
    match server.fetch_one("show transaction_read_only").await?.try_get(0)? {
        "off" => Ok(()),
        _ => Err(sqlx::Error::Configuration("the server is read-only, and Brew needs the primary".into())),
    }
}

/// Makes `pool` open its connections to whichever of `servers` is the primary. A background task looks for the new
/// primary after each failover. The task runs until the pool is closed.
pub(crate) async fn follow(pool: PgPool, servers: Vec<PgConnectOptions>) {
    let mut primary = select(&pool, &servers).await;
    tokio::spawn(async move {
        while !pool.is_closed() {
            sleep(CHECK_INTERVAL).await;
            let is_current = match &mut primary {
                Some(connection) => matches!(timeout(CHECK_TIMEOUT, require(connection)).await, Ok(Ok(()))),
                None => false,
            };
            if !is_current {
                primary = select(&pool, &servers).await;
            }
        }
    });
}

/// Points `pool` at the first server that accepts writes, and returns a connection to that server.
async fn select(pool: &PgPool, servers: &[PgConnectOptions]) -> Option<PgConnection> {
    for server in servers {
        let connect = async {
            let mut connection = server.connect().await?;
            require(&mut connection).await.map(|()| connection)
        };
        if let Ok(Ok(connection)) = timeout(CHECK_TIMEOUT, connect).await {
            pool.set_connect_options(server.clone());
            return Some(connection);
        }
    }
    None
}
