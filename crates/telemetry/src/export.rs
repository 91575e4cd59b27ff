//! The OTLP span exporter, configured by the standard `OTEL_*` variables.

use std::{fmt::Display, time::Duration};

use opentelemetry::metrics::Counter;
use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithHttpConfig, WithTonicConfig};
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    trace::{self, SpanData},
};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use crate::{Error, Repeats, catalogue, environment::variable, metrics};

const DEFAULT_TIMEOUT_MS: u64 = 10_000;

fn otlp(name: &str) -> Option<String> {
    variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
        .or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
}

/// Creates the span exporter from the `OTEL_*` variables. Returns `None` if no endpoint is set or tracing is disabled.
pub(crate) fn exporter() -> Result<Option<Exporter>, Error> {
    let is = |value: Option<String>, word| value.is_some_and(|value| value.eq_ignore_ascii_case(word));
    let disabled = is(variable("OTEL_SDK_DISABLED"), "true") || is(variable("OTEL_TRACES_EXPORTER"), "none");
    let Some(endpoint) = otlp("ENDPOINT").filter(|_| !disabled) else { return Ok(None) };
    let plain_text = match endpoint.split_once("://") {
        Some((scheme, _)) => !scheme.eq_ignore_ascii_case("https"),
        None => is(otlp("INSECURE"), "true"),
    };
    let builder = SpanExporter::builder();
    let inner = match (otlp("PROTOCOL").as_deref().unwrap_or("grpc"), plain_text) {
        ("grpc", true) => builder.with_tonic().build()?,
        ("grpc", false) => builder.with_tonic().with_tls_config(TlsFiles::read()?.grpc()).build()?,
        ("http/protobuf", true) => builder.with_http().build()?,
        ("http/protobuf", false) => {
            let files = TlsFiles::read()?;
            // Build the client on a separate thread, because reqwest's blocking client cannot be created on a tokio
            // thread.
            let client = std::thread::spawn(|| files.http())
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            builder
                .with_http()
                .with_http_client(client.map_err(|error| invalid("CERTIFICATE", error))?)
                .build()?
        }
        (other, _) => return Err(Error::Protocol(other.to_owned())),
    };
    let failures = metrics::counter(&catalogue::EXPORT_FAILURES);
    failures.add(0, &[]);
    Ok(Some(Exporter { inner, failures, repeats: Repeats::default() }))
}

fn invalid(name: &str, why: impl Display) -> Error {
    ExporterBuildError::InvalidConfiguration(format!("OTEL_EXPORTER_OTLP_{name}: {why}")).into()
}

struct TlsFiles {
    authority: Option<Vec<u8>>,
    certificate_and_key: Option<(Vec<u8>, Vec<u8>)>,
}

impl TlsFiles {
    fn read() -> Result<Self, Error> {
        let read = |name| otlp(name).map(std::fs::read).transpose().map_err(|error| invalid(name, error));
        let (certificate, key) = (read("CLIENT_CERTIFICATE")?, read("CLIENT_KEY")?);
        if certificate.is_some() != key.is_some() {
            return Err(invalid("CLIENT_KEY", "must be set together with the client certificate"));
        }
        Ok(Self { authority: read("CERTIFICATE")?, certificate_and_key: certificate.zip(key) })
    }

    fn grpc(self) -> ClientTlsConfig {
        let config = match self.authority {
            Some(pem) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)),
            None => ClientTlsConfig::new().with_native_roots(),
        };
        match self.certificate_and_key {
            Some((certificate, key)) => config.identity(Identity::from_pem(certificate, key)),
            None => config,
        }
    }

    fn http(self) -> reqwest::Result<reqwest::blocking::Client> {
        let timeout_ms = otlp("TIMEOUT").and_then(|ms| ms.parse().ok()).unwrap_or(DEFAULT_TIMEOUT_MS);
        let mut client = reqwest::blocking::Client::builder().timeout(Duration::from_millis(timeout_ms));
        if otlp("ENDPOINT").is_some_and(|url| crate::proxy::is_internal(&url)) {
            client = client.no_proxy();
        }
        if let Some(pem) = self.authority {
            client = client.tls_certs_only(reqwest::Certificate::from_pem_bundle(&pem)?);
        }
        if let Some((certificate, key)) = self.certificate_and_key {
            client = client.identity(reqwest::Identity::from_pkcs8_pem(&certificate, &key)?);
        }
        client.build()
    }
}

/// Wraps the OTLP exporter to count failed exports. It logs at most one failure a minute.
#[derive(Debug)]
pub(crate) struct Exporter {
    inner: SpanExporter,
    failures: Counter<u64>,
    repeats: Repeats,
}

impl trace::SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        if let Err(error) = self.inner.export(batch).await {
            self.failures.add(1, &[]);
            if self.repeats.count("export").is_some() {
                tracing::warn!(%error, "failed to export spans; this is logged at most once a minute");
            }
        }
        // Report success even after a failure. The SDK never retries an export. It would only log every error, and so
        // exceed the limit of one message a minute.
        Ok(())
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.inner.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}
