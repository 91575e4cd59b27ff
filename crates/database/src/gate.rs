//! Limits how many requests use the pool at once, so that no request waits or times out inside the pool.

use std::{sync::Arc, time::Duration};

use sea_orm::{ConnAcquireErr, DatabaseConnection, DbErr, sqlx};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{Options, timeout::TIMED_OUT};

/// The number of connections reserved for the service's background tasks, such as its Kafka consumer and the task that
/// cancels expired orders.
const RESERVED_CONNECTIONS: u32 = 2;
const CLOSED: DbErr = DbErr::ConnectionAcquire(ConnAcquireErr::ConnectionClosed);

/// Admits incoming requests to a connection pool, a limited number at a time.
///
/// sqlx opens a connection inside the request that needs it, and discards the half-open connection if that request is
/// cancelled. When requests outnumber connections, each request waits in the pool's queue until shortly before its
/// deadline. On a busy machine, the remaining time is too short to open a connection, so the pool never recovers.
///
/// Requests therefore queue at this gate for a [`Permit`]. If the admitted request needs a new connection, a separate
/// task opens it. That connection stays in the pool even if the request is cancelled.
pub struct Gate {
    db: DatabaseConnection,
    permits: Arc<Semaphore>,
    max_connections: u32,
    timeout: Duration,
}

/// Allows one request to use the pool. Dropping it admits the next request.
pub struct Permit {
    _permit: OwnedSemaphorePermit,
}

impl Gate {
    /// Creates a gate for the pool `db`. Pass the `options` that the pool was created with.
    #[must_use]
    pub fn new(db: DatabaseConnection, options: &Options) -> Self {
        let max_connections = options.max_connections;
        let permits = max_connections.saturating_sub(RESERVED_CONNECTIONS).max(1);
        let permits = Arc::new(Semaphore::new(permits as usize));
        Self { db, permits, max_connections, timeout: Duration::from_millis(options.acquire_timeout_ms) }
    }

    /// Creates a gate that admits one caller at a time.
    pub(crate) fn single(db: DatabaseConnection, options: &Options) -> Self {
        Self { permits: Arc::new(Semaphore::new(1)), ..Self::new(db, options) }
    }

    /// Waits for a permit and an open connection. Requests are admitted in order of arrival.
    ///
    /// This is cancellation safe: a connection attempt that has started continues in the background.
    ///
    /// # Errors
    /// Returns an [`Unavailable`](crate::Failure::Unavailable) error if `acquire_timeout_ms` passes, or if the database
    /// refuses the connection.
    pub async fn enter(&self) -> Result<Permit, DbErr> {
        tokio::time::timeout(self.timeout, self.acquire()).await.map_err(|_| TIMED_OUT)?
    }

    async fn acquire(&self) -> Result<Permit, DbErr> {
        let permit = Arc::clone(&self.permits).acquire_owned().await.map_err(|_| CLOSED)?;
        let pool = self.db.get_postgres_connection_pool();
        if pool.num_idle() > 0 || pool.size() >= self.max_connections {
            return Ok(Permit { _permit: permit });
        }
        let pool = pool.clone();
        // The spawned task holds the permit until the connection is open. Otherwise a cancelled request would free its
        // permit early, and connection attempts could outnumber permits.
        let opening = tokio::spawn(async move { pool.acquire().await.map(|_| Permit { _permit: permit }) });
        opening.await.map_err(|_| CLOSED)?.map_err(sqlx_error)
    }
}

pub(crate) fn sqlx_error(error: sqlx::Error) -> DbErr {
    match error {
        sqlx::Error::PoolTimedOut => TIMED_OUT,
        error => DbErr::Conn(sea_orm::RuntimeErr::SqlxError(Arc::new(error))),
    }
}
