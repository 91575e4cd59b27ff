//! Inspects a database error, mostly to decide whether one event has caused it.

use std::{borrow::Cow, error::Error, iter::successors};

use sea_orm::{DbErr, RuntimeErr, SqlxError};

/// Connection exceptions, insufficient resources, shutdowns, system errors, and a read-only server.
const SERVER_FAULTS: [&str; 5] = ["08", "53", "57P", "58", "25006"];
/// The SQLSTATE classes of Postgres 18, except 21, 22, 23, 44, 54 and P0. Any other class is an application's own.
const UNRELATED_CLASSES: &str = "00 01 02 03 08 09 0A 0B 0F 0L 0P 0Z 10 20 24 25 26 27 28 2B 2D 2F \
                                 34 38 39 3B 3D 3F 40 42 53 55 57 58 72 F0 HV XX";

/// Whether `error` can come from one event's content, although [`failure`](crate::failure) classifies it as retryable.
/// These errors are a PL/pgSQL exception (SQLSTATE class P0), an exceeded limit (class 54), a missing row and a failed
/// conversion.
///
/// Class 54 is not `Failure::Data`. It reports a value that is too long for an index, but also a server that refuses
/// all writes before a wraparound of transaction ids.
fn is_event_error(error: &DbErr) -> bool {
    match error {
        DbErr::RecordNotFound(_) | DbErr::RecordNotInserted | DbErr::RecordNotUpdated => true,
        DbErr::TryIntoErr { .. } | DbErr::Type(_) | DbErr::Json(_) => true,
        DbErr::Exec(RuntimeErr::SqlxError(driver)) | DbErr::Query(RuntimeErr::SqlxError(driver)) => {
            matches!(**driver, SqlxError::RowNotFound | SqlxError::ColumnDecode { .. })
                || sqlstate(error).is_some_and(|code| code.starts_with("P0") || code.starts_with("54"))
        }
        _ => false,
    }
}

/// Whether a consumer that isolates failures lets an event wait after `error`. It does not if the server or the
/// connection is at fault, because every other event would fail too.
#[must_use]
pub fn lets_event_wait(error: &DbErr) -> bool {
    let is_server_fault = |code: &str| SERVER_FAULTS.iter().any(|start| code.starts_with(start));
    is_event_error(error) || sqlstate(error).is_some_and(|code| !is_server_fault(&code))
}

/// Whether `error` can make a dead letter of a waiting event. Errors such as a lock timeout or a missing table cannot,
/// because they say nothing about the event.
#[must_use]
pub fn may_be_bad_event(error: &DbErr) -> bool {
    let is_unrelated = |code: &str| UNRELATED_CLASSES.split(' ').any(|class| code.starts_with(class));
    is_event_error(error) || sqlstate(error).is_some_and(|code| !is_unrelated(&code))
}

/// Whether `lock_timeout` has expired, or `NOWAIT` has met a lock.
#[must_use]
pub fn is_lock_error(error: &DbErr) -> bool {
    sqlstate(error).as_deref() == Some("55P03")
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
