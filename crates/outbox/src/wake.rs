//! A wake-up notifies publishers of a commit, so that they need not wait for their next poll. A wake-up carries no
//! data, so losing one only delays publishing until the next poll.

pub(crate) mod signal;

use std::{convert::Infallible, time::Duration};

use sea_orm::{ConnectionTrait, DatabaseConnection};
use tokio_util::sync::CancellationToken;

use crate::{
    Error, SessionOptions, Wake,
    connection::{self, Primary},
};

/// The LISTEN and NOTIFY channel. All outboxes of a database share it.
const CHANNEL: &str = "brew_outbox";

/// The minimum time between two NOTIFYs. They are rate-limited because each takes a server-wide lock when it commits.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(10);

/// The listener sends an empty query this often, because only a request reveals that its connection is lost.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// Forwards this process's wake-ups to publishers in other processes. Runs until `shutdown` is cancelled. The first
/// NOTIFY is sent at once, and further ones at most every ten milliseconds. Each NOTIFY runs in its own transaction.
///
/// # Errors
/// This function never returns an error. A failed NOTIFY is dropped, and publishers find the rows at their next poll.
pub async fn notify(
    db: DatabaseConnection,
    wake: Wake,
    shutdown: CancellationToken,
) -> Result<(), Infallible> {
    // Turn off synchronous_commit, because a wake-up need not survive a crash. NOTIFY causes a transaction id to be
    // assigned, so a synchronous commit would wait for a WAL flush. `set local` takes effect because Postgres runs both
    // statements of this string in one transaction.
    let notify = format!("set local synchronous_commit = off; notify {CHANNEL}");
    let mut woken = wake.subscribe();
    loop {
        tokio::select! {
            changed = woken.changed() => if changed.is_err() { return Ok(()) },
            () = shutdown.cancelled() => return Ok(()),
        }
        if let Err(error) = database::with_timeout(db.execute_unprepared(&notify)).await {
            tracing::debug!(%error, "failed to send the wake-up NOTIFY");
        }
        tokio::time::sleep(NOTIFY_INTERVAL).await;
    }
}

/// Opens a connection, runs `LISTEN`, and calls [`Wake::wake`] for each notification until the connection closes. Also
/// wakes the subscribers once right after `LISTEN`, because any earlier notifications were missed.
pub async fn listen(options: &SessionOptions, wake: &Wake) -> Result<(), Error> {
    let notified = wake.clone();
    let (client, receive) =
        Primary::for_session(options, connection::RELAY).open(move || notified.wake()).await?;
    let subscribe = async {
        if !connection::configure_session(&client, &format!("listen {CHANNEL}")).await? {
            tracing::warn!(
                "the database URL leads to a pooler; set `direct_url` for LISTEN and partition maintenance"
            );
        }
        wake.wake();
        loop {
            tokio::time::sleep(PING_INTERVAL).await;
            client.batch_execute("").await?;
        }
    };
    tokio::select! {
        end = receive => end,
        end = subscribe => end,
    }
}

/// The used fraction of the server's NOTIFY queue, from 0 to 1.
pub async fn notify_queue_usage(client: &tokio_postgres::Client) -> Result<f64, Error> {
    Ok(client.query_typed_one("select pg_notification_queue_usage()", &[]).await?.try_get(0)?)
}
