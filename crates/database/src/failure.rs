//! Classifies database errors as retryable or permanent.

use sea_orm::DbErr;

use crate::errors::sqlstate;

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

/// Classifies a SQLSTATE code. See <https://www.postgresql.org/docs/current/errcodes-appendix.html> for the list.
fn by_sqlstate(code: &str) -> Failure {
    match code {
        // These codes are serialization_failure, deadlock_detected and lock_not_available.
        "40001" | "40P01" | "55P03" => Failure::Conflict,
        // These classes are data exceptions, integrity constraint violations and violations of a view's check option.
        _ if ["22", "23", "44"].iter().any(|class| code.starts_with(class)) => Failure::Data,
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
