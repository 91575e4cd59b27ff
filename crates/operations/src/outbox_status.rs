//! Reads the backlog and the publisher replicas of an outbox.

use tokio_postgres::Client;

use crate::{Result, error::Context};

/// The current state of one outbox.
pub struct OutboxStatus {
    /// The outbox's name.
    pub service: String,
    /// The backlog figures, which are cheap to read however many published rows the table has.
    pub gauges: outbox::admin::Gauges,
    /// The exact number of rows in each state, if the caller requested a count.
    pub counted: Option<outbox::admin::Status>,
    /// The running publisher replicas of this outbox.
    pub replicas: Vec<outbox::replicas::Replica>,
}

/// Reads the status of the outbox `name`. If `count` is set, also scans the whole table to count its rows exactly.
pub async fn status(client: &mut Client, name: &str, count: bool) -> Result<OutboxStatus> {
    let read = async {
        outbox::install::require_current(client).await?;
        Ok::<_, outbox::Error>(OutboxStatus {
            service: name.to_owned(),
            gauges: outbox::admin::gauges(client).await?,
            counted: if count { Some(outbox::admin::status(client).await?) } else { None },
            replicas: outbox::replicas::replicas(client).await?,
        })
    };
    read.await.context(format!("failed to read the outbox of {name}"))
}
