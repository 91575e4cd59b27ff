//! Describes a database error without the values that it quotes.

use std::{error::Error, iter::successors};

use sea_orm::{
    DbErr, RuntimeErr, SqlxError,
    sqlx::postgres::{PgDatabaseError, PgSeverity},
};
use telemetry::Reason;
use tokio_postgres::error::{DbError, Severity};

/// The starts of the SQLSTATEs that describe the server, the session or the schema. 2200H is an exhausted sequence.
const SERVER_STATES: &str =
    "00 01 08 0A 0L 0P 2200H 24 25 26 28 2B 2D 34 3B 3D 3F 40 42 53 54 55 57 58 72 F0 XX";
/// Its message quotes the statement, into which a handler may have formatted a value.
const SYNTAX_ERROR: &str = "42601";
/// The outbox's functions raise these when an event must be retried, so no dead letter would show their advice.
const OUTBOX_STATES: [&str; 2] = ["40001", "55000"];
/// The function in Postgres that runs PL/pgSQL's `RAISE`.
const RAISE_ROUTINE: &str = "exec_stmt_raise";

/// Describes `error` and its causes. If one of them is a database error that can quote a value, logs get only its
/// SQLSTATE and the names of its table, column and constraint. Errors of the server or the connection stay whole.
#[must_use]
pub fn reason(error: &(dyn Error + 'static)) -> Reason {
    let text = telemetry::chain(error);
    let mut causes = successors(Some(error), |error| (*error).source());
    let Some((cause, summary)) = causes.find_map(|cause| Some((cause.to_string(), summarize(cause)?))) else {
        return Reason::plain(text);
    };

    let context = text.split_once(&cause).map_or("", |(context, _)| context);
    Reason::quoting(format!("{context}{summary}"), text)
}

/// Returns `None` unless the text of `error` can quote a value.
fn summarize(error: &(dyn Error + 'static)) -> Option<String> {
    if let Some(server) = error.downcast_ref::<DbError>() {
        // Handlers do not use this driver, so a DO block is one of Brew's own.
        let report = Report::from(server);
        let is_own = report.raised_in().is_some_and(|function| function.contains("inline_code_block"));
        return if is_own { None } else { report.summarize() };
    }
    if let Some(RuntimeErr::SqlxError(driver)) = error.downcast_ref::<RuntimeErr>() {
        return match &**driver {
            SqlxError::Database(server) => {
                Report::from(server.try_downcast_ref::<PgDatabaseError>()?).summarize()
            }
            SqlxError::ColumnDecode { index, .. } => Some(format!("column {index} cannot be decoded")),
            SqlxError::Decode(_) | SqlxError::Encode(_) => Some("a value cannot be converted".to_owned()),
            _ => None,
        };
    }

    let variant = match error.downcast_ref::<DbErr>()? {
        DbErr::Custom(_) => "Custom",
        DbErr::Json(_) => "Json",
        DbErr::RecordNotFound(_) => "RecordNotFound",
        DbErr::TryIntoErr { .. } => "TryIntoErr",
        DbErr::Type(_) => "Type",
        _ => return None,
    };
    Some(format!("DbErr::{variant}"))
}

/// The fields of an error or a notice from Postgres, for which each driver has its own type.
struct Report<'a> {
    code: &'a str,
    ends_session: bool,
    routine: Option<&'a str>,
    context: Option<&'a str>,
    table: Option<&'a str>,
    column: Option<&'a str>,
    constraint: Option<&'a str>,
}

impl Report<'_> {
    /// The function and the line of the `RAISE`. The context's later lines can quote statements.
    fn raised_in(&self) -> Option<&str> {
        let first_line = self.context.and_then(|context| context.lines().next());
        (self.routine == Some(RAISE_ROUTINE)).then(|| first_line.unwrap_or("PL/pgSQL"))
    }

    fn can_quote_values(&self) -> bool {
        match self.raised_in() {
            _ if self.ends_session => false,
            // An application's function can raise any text under any SQLSTATE.
            Some(function) => !(function.contains("outbox_") && OUTBOX_STATES.contains(&self.code)),
            None if self.code == SYNTAX_ERROR => true,
            None => !SERVER_STATES.split(' ').any(|start| self.code.starts_with(start)),
        }
    }

    fn summarize(&self) -> Option<String> {
        if !self.can_quote_values() {
            return None;
        }

        let fields = [
            ("SQLSTATE", Some(self.code)),
            ("table", self.table),
            ("column", self.column),
            ("constraint", self.constraint),
            ("from", self.raised_in()),
        ];
        let known = fields.into_iter().filter_map(|(label, value)| Some(format!("{label} {}", value?)));
        Some(Vec::from_iter(known).join(", "))
    }
}

impl<'a> From<&'a DbError> for Report<'a> {
    fn from(error: &'a DbError) -> Self {
        Self {
            code: error.code().code(),
            ends_session: matches!(error.parsed_severity(), Some(Severity::Fatal | Severity::Panic)),
            routine: error.routine(),
            context: error.where_(),
            table: error.table(),
            column: error.column(),
            constraint: error.constraint(),
        }
    }
}

impl<'a> From<&'a PgDatabaseError> for Report<'a> {
    fn from(error: &'a PgDatabaseError) -> Self {
        Self {
            code: error.code(),
            ends_session: matches!(error.severity(), PgSeverity::Fatal | PgSeverity::Panic),
            routine: error.routine(),
            context: error.r#where(),
            table: error.table(),
            column: error.column(),
            constraint: error.constraint(),
        }
    }
}
