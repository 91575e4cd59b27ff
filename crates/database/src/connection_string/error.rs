//! The error of parsing a connection string.

/// Why a connection string was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectionStringError {
    /// The string is malformed. The field completes the sentence "the database URL must ...".
    #[error("the database URL must {0}")]
    Malformed(&'static str),
    /// The string has an unknown `sslmode`.
    #[error("sslmode `{0}` must be one of disable, allow, prefer, require, verify-ca, verify-full")]
    SslMode(String),
    /// Only one of `sslcert` and `sslkey` is set.
    #[error(
        "sslcert and sslkey must be set together; the server's CA, which Prisma calls sslcert, goes in sslrootcert"
    )]
    ClientCertificate,
    /// This environment variable would supply a parameter, but cannot be read.
    #[error("{0} is not valid UTF-8")]
    NotUtf8(&'static str),
}
