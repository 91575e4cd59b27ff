//! Names the server behind an error, because a driver reports only "connection closed".

use database::ConnectionString;
use local_dev::local::State;
use operations::Error;

/// Returns `error` unchanged unless it comes from Postgres or Kafka.
pub(super) fn name(error: anyhow::Error, state: Option<&State>) -> anyhow::Error {
    match state.and_then(|state| server_of(&error, state)) {
        Some(server) => error.context(format!("a request to {server} failed")),
        None => error,
    }
}

fn server_of(error: &anyhow::Error, state: &State) -> Option<String> {
    if error.is::<tokio_postgres::Error>() {
        return postgres(state);
    }

    let mut cause: &Error = error.downcast_ref()?;
    while let Error::Step(_, inner) = cause {
        cause = inner;
    }
    match cause {
        Error::Postgres(_) | Error::Outbox(_) | Error::Inbox(_) => postgres(state),
        Error::Kafka(_) => Some(format!("Kafka at {}", state.brokers().ok()?)),
        _ => None,
    }
}

/// Leaves out the rest of the URL, which can hold a password.
fn postgres(state: &State) -> Option<String> {
    let url: ConnectionString = state.postgres_url().ok()?.parse().ok()?;
    Some(format!("Postgres at {}:{}", url.get("host")?, url.get("port").unwrap_or("5432")))
}
