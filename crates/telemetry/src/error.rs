//! The error of starting telemetry.

/// Why logging, tracing or metrics cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The `OTEL_*` variables do not describe a valid exporter.
    #[error("failed to create the OTLP exporter")]
    Exporter(#[from] opentelemetry_otlp::ExporterBuildError),
    /// The OTLP protocol is not supported.
    #[error("OTEL_EXPORTER_OTLP_PROTOCOL={0} is neither `grpc` nor `http/protobuf`")]
    Protocol(String),
    /// The Prometheus exporter cannot be created.
    #[error("metrics cannot be set up")]
    Metrics(#[from] opentelemetry_sdk::error::OTelSdkError),
    /// `RUST_LOG` cannot be parsed.
    #[error("RUST_LOG is not a valid log filter")]
    Filter(#[from] tracing_subscriber::filter::ParseError),
    /// Logging was already initialized in this process.
    #[error("logging is already initialized")]
    Twice(#[from] tracing_subscriber::util::TryInitError),
}
