//! Keeps the server, the password and the certificates of a pool's new connections up to date. sqlx supports neither
//! URLs with several hosts nor credentials that change.

use std::time::Duration;

use credentials::{Credential, Source};
use sea_orm::sqlx::{ConnectOptions, PgConnection, PgPool, postgres::PgConnectOptions};
use secrecy::ExposeSecret;
use tokio::time::{sleep, timeout};

use crate::{ConnectionString, primary};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A server that does not answer within this time is treated as unreachable.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Makes `pool` open its connections to whichever of `servers` is the primary, with the current credentials of `url`.
/// If any of that can change, a background task runs until the pool is closed.
pub(crate) async fn follow(pool: PgPool, servers: Vec<PgConnectOptions>, url: &ConnectionString) {
    let paths = ["sslrootcert", "sslcert", "sslkey"].into_iter().filter_map(|name| url.get(name));
    // sqlx also accepts a certificate's text in place of its path.
    let files = paths.filter(|path| !path.contains("-----BEGIN")).map(|path| Source::Watched(path.into()));
    let (certificates, password): (Vec<_>, _) =
        (files.map(|file| Credential::of(&file)).collect(), url.rotating_password());
    if servers.len() == 1 && password.is_none() && certificates.is_empty() {
        return;
    }
    let mut follower = Follower { pool, servers, password, certificates, primary: None };
    follower.update().await;
    tokio::spawn(async move {
        while !follower.pool.is_closed() {
            sleep(CHECK_INTERVAL).await;
            follower.update().await;
        }
    });
}

struct Follower {
    pool: PgPool,
    servers: Vec<PgConnectOptions>,
    password: Option<Credential>,
    certificates: Vec<Credential>,
    /// A connection to the chosen server, with which a failover is detected.
    primary: Option<PgConnection>,
}

impl Follower {
    async fn update(&mut self) {
        let mut chosen = self.with_password(PgConnectOptions::clone(&self.pool.connect_options()));
        let changed = self.certificates.iter_mut().filter(|file| file.has_changed());
        if changed.filter_map(Credential::latest).count() > 0 {
            chosen = without_cached_certificates(chosen);
        }
        self.pool.set_connect_options(chosen);
        if self.servers.len() > 1 && !self.is_primary_unchanged().await {
            self.primary = self.choose_primary().await;
        }
    }

    async fn is_primary_unchanged(&mut self) -> bool {
        let Some(connection) = &mut self.primary else { return false };
        matches!(timeout(CHECK_TIMEOUT, primary::require(connection)).await, Ok(Ok(())))
    }

    /// Points the pool at the first server that accepts writes, and returns a connection to that server.
    async fn choose_primary(&mut self) -> Option<PgConnection> {
        for server in self.servers.clone() {
            let server = without_cached_certificates(self.with_password(server));
            let connect = async {
                let mut connection = server.connect().await?;
                primary::require(&mut connection).await.map(|()| connection)
            };
            if let Ok(Ok(connection)) = timeout(CHECK_TIMEOUT, connect).await {
                self.pool.set_connect_options(server);
                return Some(connection);
            }
        }
        None
    }

    fn with_password(&mut self, server: PgConnectOptions) -> PgConnectOptions {
        match self.password.as_mut().and_then(Credential::latest) {
            Some(password) => server.password(password.expose_secret()),
            None => server,
        }
    }
}

/// sqlx reads the certificate files only for the first connection. Setting any TLS option makes it read them again.
fn without_cached_certificates(server: PgConnectOptions) -> PgConnectOptions {
    let mode = server.get_ssl_mode();
    server.ssl_mode(mode)
}
