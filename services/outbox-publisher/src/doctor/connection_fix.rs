//! Chooses the fix for an error that has ended the checks of a database.

use std::{error::Error as _, io};

use outbox::{Error, drift::MIGRATE};

const CONNECTION_FIX: &str = "check the database URL, its login and pg_hba.conf. The server must be a \
    primary that runs Postgres 14 or later, with default_transaction_read_only off";

const POOLER_FIX: &str = "a pooler cannot pass on ?schema= or options. Remove them from its URL, run `alter role \
    ROLE set search_path = SCHEMA`, and point direct_url at Postgres itself";

/// A managed database can turn read-only when a slot has filled its disk. Brew must write in order to release that WAL.
const READ_ONLY_FIX: &str = "if this server is a standby, point the URL at the primary. If a full disk has made it \
    read-only, let the publisher release its slot's WAL, and reset this override afterwards; with its login, run: \
    begin read write; alter role session_user set default_transaction_read_only = off; commit;";

pub(super) fn connection_fix(error: &Error) -> &'static str {
    match error {
        Error::Outdated => MIGRATE,
        Error::UnreachedSchema => POOLER_FIX,
        Error::Session(error) if refuses_options(error) => POOLER_FIX,
        Error::Session(error) if is_read_only(error) => READ_ONLY_FIX,
        _ => CONNECTION_FIX,
    }
}

/// PgBouncer gives all its errors one SQLSTATE, so only the message differs.
fn refuses_options(error: &tokio_postgres::Error) -> bool {
    error.as_db_error().is_some_and(|error| error.message().starts_with("unsupported startup parameter"))
}

/// tokio-postgres reports a server that fails `target_session_attrs` as an I/O error of its own making.
fn is_read_only(error: &tokio_postgres::Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| {
        cause.kind() == io::ErrorKind::PermissionDenied && cause.raw_os_error().is_none()
    })
}
