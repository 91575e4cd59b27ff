//! The error of connecting to a database or migrating it.

use sea_orm::DbErr;

/// An error from connecting to the database or migrating it.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum Error {
    /// An error from Postgres or the driver.
    #[error("database error")]
    Database(#[from] DbErr),
    /// The URL is malformed. The message omits the URL, because it may contain a password.
    #[error(
        "the database URL (`database.url`, `sources.<name>.url`) must be \
         postgres://user:password@host:port/name; in the password, write %2F for `/`, %3F for `?`, \
         %23 for `#` and %40 for `@`"
    )]
    Url,
    /// [`await_schema`](crate::await_schema) timed out while it waited for another process to apply the migrations.
    /// `why` is the result of the last check.
    #[error(
        "the database schema is still not up to date after {waited_s} s: {why}; run `migrate`, or check that \
         the migration job runs"
    )]
    NoSchema { why: String, waited_s: u64 },
}
