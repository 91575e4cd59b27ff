//! Ends a connection whose response will never arrive.
//!
//! TCP keepalive cannot do this, because a proxy answers keepalives after it has lost its connection to Postgres. A
//! plain timeout cannot either, because a migration or the creation of a slot can take any time. If a request gets no
//! response, the watchdog therefore checks on a new connection whether Postgres is still executing it.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_postgres::{Client, SimpleQueryMessage};

use super::{IS_DIRECT, Primary, run_on, traffic::Traffic, within};
use crate::Error;

pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A command such as `migrate` does not retry, so its statement gets this long if it cannot be checked.
const UNCHECKED_COMMAND_LIMIT: Duration = Duration::from_secs(3600);

pub(super) struct Watchdog {
    pub(super) traffic: Traffic,
    /// `None` behind a pooler, where each transaction can have another backend.
    pub(super) backend: Option<i32>,
}

pub(super) async fn backend_pid(client: &Client) -> Result<Option<i32>, Error> {
    let sql = format!("select case when ({IS_DIRECT}) then pg_backend_pid() end");
    Ok(client.query_typed_one(&sql, &[]).await?.try_get(0)?)
}

impl Watchdog {
    pub(super) async fn until_lost(&self, primary: &Primary) -> Error {
        let mut alive_at = Instant::now();
        loop {
            let wait = self.traffic.current_wait();
            let is_unanswered = || wait.is_some() && self.traffic.current_wait() == wait;
            sleep(primary.check_interval).await;

            if is_unanswered() {
                let is_executing =
                    match within(primary.login_timeout, Box::pin(self.is_executing(primary))).await {
                        Ok(is_executing) => is_executing,
                        Err(error) if alive_at.elapsed() < self.patience(primary, &error) => continue,
                        Err(_) => false,
                    };
                if !is_executing && is_unanswered() {
                    tracing::warn!(
                        backend = self.backend,
                        "a Postgres connection no longer responds; closing it"
                    );
                    return Error::Silent(alive_at.elapsed());
                }
            }
            alive_at = Instant::now();
        }
    }

    /// How long the checks may fail with `error` before the connection counts as lost.
    fn patience(&self, primary: &Primary, error: &Error) -> Duration {
        // The slow statement may itself occupy the last connection that the role or its pooler allows.
        let is_refused = matches!(error, Error::Session(error) if error.code().is_some());
        let is_command = primary.keepalive.is_none();
        if is_command && (is_refused || self.backend.is_none()) {
            UNCHECKED_COMMAND_LIMIT
        } else {
            primary.login_timeout
        }
    }

    async fn is_executing(&self, primary: &Primary) -> Result<bool, Error> {
        let backend = self.backend.map_or("null".to_owned(), |pid| pid.to_string());
        let sql = include_str!("../../sql/is_executing.sql").replace(":backend", &backend);

        let (client, mut connection) = primary.open_unwatched().await?;
        let found = run_on(&mut connection, async { Ok(client.simple_query(&sql).await?) }).await?;
        Ok(found.iter().any(|message| matches!(message, SimpleQueryMessage::Row(_))))
    }
}
