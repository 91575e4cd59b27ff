//! Runs a SQL statement in a span that shows whether it failed.

use sea_orm::DbErr;
use telemetry::spans;
use tracing::Instrument;

use crate::errors::sqlstate;

/// OpenTelemetry's `error.type` for an error without a code, such as a lost connection.
const OTHER_ERROR: &str = "_OTHER";

/// A SQL statement that has not run yet.
pub trait TracedStatement<T>: Future<Output = Result<T, DbErr>> + Send + Sized {
    /// Creates the statement's span at once. A failure adds its SQLSTATE, but not its message, which can quote data.
    fn traced(
        self,
        operation: &'static str,
        table: &'static str,
    ) -> impl Future<Output = Result<T, DbErr>> + Send {
        let span = spans::statement(operation, table);
        async move {
            self.instrument(span.clone()).await.inspect_err(|error| {
                let code = sqlstate(error);
                span.record("db.response.status_code", code.as_deref());
                spans::failed(&span, code.as_deref().unwrap_or(OTHER_ERROR));
            })
        }
    }
}

impl<T, F: Future<Output = Result<T, DbErr>> + Send> TracedStatement<T> for F {}
