//! The backlog of an outbox.

use tokio_postgres::Client;

use crate::{Result, error::Context};

/// The current state of one outbox.
pub struct OutboxStatus {
    /// The outbox's name.
    pub service: String,
    /// Figures that are cheap to read, however many published rows the table has.
    pub gauges: outbox::Gauges,
    /// Exact counts, if they were requested.
    pub counted: Option<outbox::Status>,
    /// The live polling replicas.
    pub replicas: Vec<outbox::Replica>,
}

/// Reads the status of the outbox `name`. With `count`, it scans the whole table.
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
