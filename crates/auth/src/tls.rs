//! Serves a listener's certificate, and replaces it when its files change.

use std::sync::Arc;

use credentials::{Credential, Source};
use openssl::{asn1::Asn1Time, error::ErrorStack, x509::X509};
use rustls::{
    ServerConfig,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use secrecy::ExposeSecret;
use telemetry::{catalogue, metrics};
use tokio::sync::watch;

use crate::{Error, TlsOptions};

const CERT_FILE: &str = "tls.cert_file";
const KEY_FILE: &str = "tls.key_file";

/// Returns a server configuration that follows changes of the certificate's files.
pub(crate) async fn load(options: &TlsOptions) -> Result<Arc<ServerConfig>, Error> {
    // rustls cannot choose a default crypto provider by itself, because two are linked in.
    let _already_installed = aws_lc_rs::default_provider().install_default();

    let [chain, key] =
        [&options.cert_file, &options.key_file].map(|path| Credential::of(&Source::File(path.into())));
    let mut files = Files { chain, key };
    let (sender, current) = watch::channel(files.read().await?);
    tokio::spawn(follow(files, sender));
    let builder = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let builder =
        builder.with_safe_default_protocol_versions().map_err(|error| Error::new(CERT_FILE, error))?;
    let mut config = builder.with_no_client_auth().with_cert_resolver(Arc::new(Current(current)));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

#[derive(Debug)]
struct Current(watch::Receiver<Arc<CertifiedKey>>);

impl ResolvesServerCert for Current {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.borrow()))
    }
}

/// A listener's certificate chain and private key, in PEM format.
struct Files {
    chain: Credential,
    key: Credential,
}

impl Files {
    async fn read(&mut self) -> Result<Arc<CertifiedKey>, Error> {
        let chain = self.chain.secret().await.map_err(|error| Error::new(CERT_FILE, error))?;
        let key = self.key.secret().await.map_err(|error| Error::new(KEY_FILE, error))?;
        accept(chain.expose_secret().as_bytes(), key.expose_secret().as_bytes())
    }
}

/// Replaces the certificate after each change of its files, until the server configuration is dropped.
async fn follow(mut files: Files, current: watch::Sender<Arc<CertifiedKey>>) {
    loop {
        tokio::select! {
            () = files.chain.changed() => {}
            () = files.key.changed() => {}
            () = current.closed() => return,
        }
        match files.read().await {
            Ok(renewed) => {
                current.send_replace(renewed);
                tracing::info!("serving the renewed certificate");
            }
            Err(error) => {
                credentials::report_failing(CERT_FILE, true);
                tracing::warn!(%error, "still serving the previous certificate");
            }
        }
    }
}

/// Checks that the key belongs to the certificate, and reports the certificate's expiry.
fn accept(chain: &[u8], key: &[u8]) -> Result<Arc<CertifiedKey>, Error> {
    let malformed = || Error::new(CERT_FILE, "it must contain certificates in PEM format");
    let mismatch = || Error::new(KEY_FILE, "it must be the PEM key of the certificate in `tls.cert_file`");
    let chain: Vec<_> =
        CertificateDer::pem_slice_iter(chain).collect::<Result<_, _>>().map_err(|_| malformed())?;
    let expiry = expiry_s(chain.first().ok_or_else(malformed)?).map_err(|_| malformed())?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| mismatch())?;
    let certified =
        CertifiedKey::from_der(chain, key, &aws_lc_rs::default_provider()).map_err(|_| mismatch())?;
    metrics::gauge(&catalogue::CERTIFICATE_EXPIRY).record(expiry, &[]);
    credentials::report_failing(CERT_FILE, false);
    Ok(Arc::new(certified))
}

/// The Unix time at which `certificate` expires.
fn expiry_s(certificate: &CertificateDer<'_>) -> Result<f64, ErrorStack> {
    let since_epoch = Asn1Time::from_unix(0)?.diff(X509::from_der(certificate)?.not_after())?;
    Ok(f64::from(since_epoch.days) * 86_400.0 + f64::from(since_epoch.secs))
}
