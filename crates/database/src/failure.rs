//! Classifies database errors as retryable or permanent.

use std::{borrow::Cow, error::Error, iter::successors};

use sea_orm::{DbErr, RuntimeErr, SqlxError};

/// The class of a database error, which determines whether to retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The transaction conflicted with another transaction. Retry it.
    Conflict,
    /// The database is unreachable, full, misconfigured or not migrated. Wait, then retry.
    ///
    /// Unknown errors also get this class, because wrongly treating an error as permanent would lose data.
    Unavailable,
    /// The data is invalid, so a retry would fail too.
    Data,
}

/// Classifies `error`, by its SQLSTATE if it has one.
#[must_use]
pub fn failure(error: &DbErr) -> Failure {
    sqlstate(error).map_or(Failure::Unavailable, |code| by_sqlstate(&code))
}

/// Whether `error` can come from one event's content, although [`failure`] classifies it as retryable. Such errors
/// are those that PL/pgSQL raises (SQLSTATE class P0), a missing row and a failed conversion.
#[must_use]
pub fn is_event_error(error: &DbErr) -> bool {
    match error {
        DbErr::RecordNotFound(_) | DbErr::RecordNotInserted | DbErr::RecordNotUpdated => true,
        DbErr::TryIntoErr { .. } | DbErr::Type(_) | DbErr::Json(_) => true,
        DbErr::Exec(RuntimeErr::SqlxError(driver)) | DbErr::Query(RuntimeErr::SqlxError(driver)) => {
            matches!(**driver, SqlxError::RowNotFound | SqlxError::ColumnDecode { .. })
                || sqlstate(error).is_some_and(|code| code.starts_with("P0"))
        }
        _ => false,
    }
}

/// Finds the database error among `error` and its sources.
#[must_use]
pub fn database_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a DbErr> {
    successors(Some(error), |error| (*error).source()).find_map(|error| error.downcast_ref())
}

/// Returns `None` unless Postgres has reported the error.
#[must_use]
pub fn sqlstate(error: &DbErr) -> Option<Cow<'_, str>> {
    let (DbErr::Exec(runtime) | DbErr::Query(runtime) | DbErr::Conn(runtime)) = error else { return None };
    let RuntimeErr::SqlxError(driver) = runtime else { return None };
    driver.as_database_error()?.code()
}

/// Classifies a SQLSTATE code. See <https://www.postgresql.org/docs/current/errcodes-appendix.html> for the list.
fn by_sqlstate(code: &str) -> Failure {
    match code {
        // These codes are serialization_failure, deadlock_detected and lock_not_available.
        "40001" | "40P01" | "55P03" => Failure::Conflict,
        // Class 22 is data exceptions, and class 23 is integrity constraint violations.
        _ if code.starts_with("22") || code.starts_with("23") => Failure::Data,
        _ => Failure::Unavailable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sqlstates_for_invalid_data_are_classified_as_permanent_failures() {
        assert_eq!(by_sqlstate("40P01"), Failure::Conflict);
        assert_eq!(by_sqlstate("23514"), Failure::Data);
        assert_eq!(by_sqlstate("22P05"), Failure::Data);
        // The cases are: undefined table, admin shutdown, disk full, wrong password, read-only transaction, an unknown
        // code, and no code.
        for code in ["42P01", "57P01", "53100", "28P01", "25006", "ZZ999", ""] {
            assert_eq!(by_sqlstate(code), Failure::Unavailable, "{code}");
        }
        assert_eq!(failure(&DbErr::Custom("?".to_owned())), Failure::Unavailable);
    }
}
