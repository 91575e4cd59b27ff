//! How a connection to Postgres is encrypted: `sslmode` and its fellows in a URL, in libpq's sense
//! (<https://www.postgresql.org/docs/current/libpq-ssl.html>), for sessions and for the stream.

use std::{path::PathBuf, pin::Pin};

use database::{ConnectionString, ConnectionStringError};
use pgwire_replication::{SslMode, TlsConfig};
use postgres_native_tls::{MakeTlsConnector, TlsConnector, TlsStream};
use tokio::sync::OnceCell;
use tokio_postgres::{
    Config, Socket, config,
    tls::{MakeTlsConnect, TlsConnect},
};

use crate::Error;

/// Reads `url`. What it says of TLS is returned apart, since tokio-postgres knows neither a file of authorities nor
/// that a certificate need not be checked.
pub(crate) fn read(url: &str) -> Result<(Config, TlsConfig), Error> {
    let refused = |error| match error {
        ConnectionStringError::SslMode(mode) => Error::SslMode(mode),
        ConnectionStringError::ClientCertificate => Error::ClientCertificate,
        ConnectionStringError::Malformed(rule) => Error::Invalid { field: "the database URL", rule },
        _ => Error::Invalid { field: "the database URL", rule: "be a libpq connection string" },
    };
    let parsed: ConnectionString = url.parse().map_err(refused)?;
    let mut config = parsed.tokio_postgres().map_err(refused)?;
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

/// Encrypts a session. None where the URL says that nothing is encrypted: whoever makes one reads the file of all the
/// world's authorities, even if it is not asked, which takes tens of milliseconds, and 2 MB for good.
pub(crate) struct Connector(Option<MakeTlsConnector>);

/// The same, for one host.
pub(crate) struct Handshake(Option<TlsConnector>);

impl MakeTlsConnect<Socket> for Connector {
    type Stream = TlsStream<Socket>;
    type TlsConnect = Handshake;
    type Error = native_tls::Error;

    fn make_tls_connect(&mut self, domain: &str) -> Result<Handshake, native_tls::Error> {
        let of_host = |connector: &mut _| MakeTlsConnect::<Socket>::make_tls_connect(connector, domain);
        Ok(Handshake(self.0.as_mut().map(of_host).transpose()?))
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

/// For a session.
pub(crate) async fn connector(tls: &TlsConfig) -> Result<Connector, Error> {
    // The same for all who trust anybody, whatever is in files. Others are made anew, since a certificate is replaced.
    static TRUSTING: OnceCell<MakeTlsConnector> = OnceCell::const_new();
    if tls.mode == SslMode::Disable {
        return Ok(Connector(None));
    }
    let tls = tls.clone();
    let trusts = !tls.mode.verifies_certificate() && tls.client_cert_pem_path.is_none();
    let made = async { tokio::task::spawn_blocking(move || build(&tls)).await? };
    let made = if trusts { TRUSTING.get_or_try_init(|| made).await.cloned() } else { made.await };
    made.map(|made| Connector(Some(made)))
}

fn build(tls: &TlsConfig) -> Result<MakeTlsConnector, Error> {
    let mut builder = native_tls::TlsConnector::builder();
    let checked = tls.mode.verifies_certificate();
    builder
        .danger_accept_invalid_certs(!checked)
        .danger_accept_invalid_hostnames(!tls.mode.verifies_hostname())
        .disable_built_in_roots(!checked || tls.ca_pem_path.is_some());
    if let Some(path) = tls.ca_pem_path.as_ref().filter(|_| checked) {
        let authorities = native_tls::Certificate::stack_from_pem(&file(path)?)?;
        if authorities.is_empty() {
            return Err(Error::NoCertificate(path.clone()));
        }
        for authority in authorities {
            builder.add_root_certificate(authority);
        }
    }
    if let (Some(certificate), Some(key)) = (&tls.client_cert_pem_path, &tls.client_key_pem_path) {
        builder.identity(native_tls::Identity::from_pkcs8(&file(certificate)?, &file(key)?)?);
    }
    Ok(MakeTlsConnector::new(builder.build()?))
}

fn file(path: &PathBuf) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|source| Error::TlsFile { path: path.clone(), source })
}

/// For a stream to `host`: the authorities are those of a session, and an address of numbers is a name as any other.
pub(crate) fn of_stream(tls: TlsConfig, host: &str) -> TlsConfig {
    let ca_pem_path = tls.ca_pem_path.clone().or_else(|| openssl_probe::probe().cert_file);
    TlsConfig { ca_pem_path, sni_hostname: Some(host.to_owned()), ..tls }
}
