//! TLS for sessions and for the replication stream. `sslmode` and the other `ssl*` parameters of a URL have the same
//! meaning as in [libpq](https://www.postgresql.org/docs/current/libpq-ssl.html).

use std::{path::PathBuf, pin::Pin};

use database::{ConnectionString, ConnectionStringError};
use pgwire_replication::{SslMode, TlsConfig};
use postgres_native_tls::{MakeTlsConnector, TlsConnector, TlsStream};
use secrecy::ExposeSecret;
use tokio::sync::OnceCell;
use tokio_postgres::{
    Config, Socket, config,
    tls::{MakeTlsConnect, TlsConnect},
};

use crate::Error;

/// Parses `url`. The TLS settings are returned separately, because the tokio-postgres configuration has no CA file and
/// no verification mode. The configuration has the current password, so use it for one connection only.
pub(crate) async fn parse_url(url: &str) -> Result<(Config, TlsConfig), Error> {
    let refused = |error| match error {
        ConnectionStringError::SslMode(mode) => Error::SslMode(mode),
        ConnectionStringError::ClientCertificate => Error::ClientCertificate,
        ConnectionStringError::Malformed(rule) => Error::Invalid { field: "the database URL", rule },
        _ => Error::Invalid { field: "the database URL", rule: "be a libpq connection string" },
    };
    let parsed: ConnectionString = url.parse().map_err(refused)?;
    let mut config = parsed.tokio_postgres().map_err(refused)?;
    if let Some(mut password) = parsed.rotating_password() {
        // The cause of a failure has already been logged.
        config.password(password.secret().await.map_err(|_| Error::PasswordUnavailable)?.expose_secret());
    }
    let tls = TlsConfig {
        mode: match parsed.get("sslmode") {
            Some("disable") => SslMode::Disable,
            Some("prefer") => SslMode::Prefer,
            Some("require") => SslMode::Require,
            Some("verify-ca") => SslMode::VerifyCa,
            _ => SslMode::VerifyFull,
        },
        ca_pem_path: parsed.get("sslrootcert").map(PathBuf::from),
        client_cert_pem_path: parsed.get("sslcert").map(PathBuf::from),
        client_key_pem_path: parsed.get("sslkey").map(PathBuf::from),
        ..TlsConfig::disabled()
    };
    config.ssl_mode(match tls.mode {
        SslMode::Disable => config::SslMode::Disable,
        SslMode::Prefer => config::SslMode::Prefer,
        SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => config::SslMode::Require,
    });
    Ok((config, tls))
}

/// A session's TLS connector, or `None` with `sslmode=disable`. With TLS disabled, no connector is built, because
/// building one always loads the system's CA certificates. Loading them takes tens of milliseconds and permanently uses
/// 2 MB of memory.
#[derive(Clone)]
pub(crate) struct Connector(Option<MakeTlsConnector>);

/// A [`Connector`] for one host.
pub(crate) struct Handshake(Option<TlsConnector>);

impl MakeTlsConnect<Socket> for Connector {
    type Stream = TlsStream<Socket>;
    type TlsConnect = Handshake;
    type Error = native_tls::Error;

    fn make_tls_connect(&mut self, domain: &str) -> Result<Handshake, native_tls::Error> {
        let for_host = |connector: &mut _| MakeTlsConnect::<Socket>::make_tls_connect(connector, domain);
        Ok(Handshake(self.0.as_mut().map(for_host).transpose()?))
    }
}

impl TlsConnect<Socket> for Handshake {
    type Stream = TlsStream<Socket>;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Stream, Self::Error>> + Send>>;

    fn connect(self, stream: Socket) -> Self::Future {
        Box::pin(async move {
            let connector = self.0.ok_or("sslmode=disable")?;
            Ok(connector.connect(stream).await?)
        })
    }
}

/// Returns the TLS connector for a session.
pub(crate) async fn connector(tls: &TlsConfig) -> Result<Connector, Error> {
    // Sessions that use no certificate files share one connector. Other sessions build their own, so that they read the
    // current files after a certificate rotation.
    static UNVERIFIED: OnceCell<MakeTlsConnector> = OnceCell::const_new();
    if tls.mode == SslMode::Disable {
        return Ok(Connector(None));
    }
    let tls = tls.clone();
    let is_shared = !tls.mode.verifies_certificate() && tls.client_cert_pem_path.is_none();
    let create = async { tokio::task::spawn_blocking(move || build(&tls)).await? };
    let connector =
        if is_shared { UNVERIFIED.get_or_try_init(|| create).await?.clone() } else { create.await? };
    Ok(Connector(Some(connector)))
}

fn build(tls: &TlsConfig) -> Result<MakeTlsConnector, Error> {
    let mut builder = native_tls::TlsConnector::builder();
    let verifies = tls.mode.verifies_certificate();
    builder
        .danger_accept_invalid_certs(!verifies)
        .danger_accept_invalid_hostnames(!tls.mode.verifies_hostname())
        .disable_built_in_roots(!verifies || tls.ca_pem_path.is_some());
    if let Some(path) = tls.ca_pem_path.as_ref().filter(|_| verifies) {
        let authorities = native_tls::Certificate::stack_from_pem(&read_file(path)?)?;
        if authorities.is_empty() {
            return Err(Error::NoCertificate(path.clone()));
        }
        for authority in authorities {
            builder.add_root_certificate(authority);
        }
    }
    if let (Some(certificate), Some(key)) = (&tls.client_cert_pem_path, &tls.client_key_pem_path) {
        builder.identity(native_tls::Identity::from_pkcs8(&read_file(certificate)?, &read_file(key)?)?);
    }
    Ok(MakeTlsConnector::new(builder.build()?))
}

fn read_file(path: &PathBuf) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|source| Error::TlsFile { path: path.clone(), source })
}

/// Adapts `tls` for a replication connection to `host`. The connection trusts the same CA certificates as a session. If
/// `host` is an IP address, it is verified in the same way as a host name.
pub(crate) fn for_replication(tls: TlsConfig, host: &str) -> TlsConfig {
    let ca_pem_path = tls.ca_pem_path.clone().or_else(|| openssl_probe::probe().cert_file);
    TlsConfig { ca_pem_path, sni_hostname: Some(host.to_owned()), ..tls }
}
