//! The settings of a publisher's connections.

use std::time::Duration;

/// The connection settings and timeouts of a session.
#[derive(Clone)]
pub struct SessionOptions {
    /// The database URL, such as `postgres://user:password@host:port/name`. It accepts the libpq parameters `sslmode`
    /// (by default `prefer`), `sslrootcert`, `sslcert` and `sslkey` (PKCS#8).
    pub url: String,
    /// How long connecting may take.
    pub connect_timeout: Duration,
    /// Postgres ends a claim that is idle for this long. See [`Claim::keep_alive`](crate::Claim::keep_alive).
    pub idle_in_transaction_timeout: Duration,
    /// The approximate time after which TCP keepalive detects that the server has become unreachable.
    pub keepalive: Duration,
    /// Whether statements are prepared once and called by name. Otherwise they are sent as text and planned each time.
    /// Set it to false if a pooler loses prepared statements, as PgBouncer before 1.21 does in transaction mode.
    pub prepared: bool,
    /// Whether `url` is known to point to a pooler in transaction mode. If so, the session applies its Postgres
    /// settings again in each transaction. If this is false, the session still tries to detect a pooler.
    pub pooled: bool,
}

/// Leaves out the URL, which may contain a password.
impl std::fmt::Debug for SessionOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SessionOptions")
            .field("prepared", &self.prepared)
            .field("pooled", &self.pooled)
            .finish_non_exhaustive()
    }
}
