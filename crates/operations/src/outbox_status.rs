//! Reads the backlog and the publisher replicas of an outbox.

use tokio_postgres::Client;

use crate::{Result, error::Context};

/// The current state of one outbox.
pub struct OutboxStatus {
    /// The outbox's name.
    pub service: String,
    /// The backlog figures, which are cheap to read however many published rows the table has.
    pub gauges: outbox::Gauges,
    /// The exact number of rows in each state, if the caller requested a count.
    pub counted: Option<outbox::Status>,
    /// The running publisher replicas of this outbox.
    pub replicas: Vec<outbox::Replica>,
}

/// Reads the status of the outbox `name`. If `count` is set, also scans the whole table to count its rows exactly.
pub async fn status(client: &mut Client, name: &str, count: bool) -> Result<OutboxStatus> {
    let read = async {
        Ok::<_, outbox::Error>(OutboxStatus {
            service: name.to_owned(),
            gauges: outbox::gauges(client).await?,
            counted: if count { Some(outbox::status(client).await?) } else { None },
            replicas: outbox::replicas(client).await?,
        })
    };
    read.await.context(format!("failed to read the outbox of {name}"))
}
