//! Reads an outbox's backlog, and how many rows per second each publisher replica sends.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use operations::{
    Database,
    status::{OutboxStatus, status},
};
use serde::Serialize;
use tokio_postgres::Client;
use utoipa::ToSchema;

use crate::problem::{Result, panel};

const HISTORY: Duration = Duration::from_secs(60);

type History = VecDeque<(Instant, i64)>;

#[derive(Clone, Serialize, ToSchema)]
pub(crate) struct Backlog {
    /// The number of rows that are waiting to be published. Above 10,000, this is an estimate.
    pub(crate) pending: i64,
    pub(crate) oldest_pending_age_ms: u64,
    pub(crate) parked: i64,
    pub(crate) paused: bool,
    /// The running publisher replicas that poll this outbox.
    pub(crate) replicas: Vec<Replica>,
    /// The time and the number of pending rows for each read of the outbox in the last minute.
    #[serde(skip)]
    pub(crate) history: History,
}

#[derive(Clone, Serialize, ToSchema)]
pub(crate) struct Replica {
    pub(crate) name: String,
    /// The fraction of the recently published rows that this replica sent.
    pub(crate) share: f64,
    /// The replica's publish rate, calculated from two reads of the outbox. It is null if the console has no earlier
    /// read from the last minute.
    pub(crate) rows_per_second: Option<f64>,
}

#[derive(Default)]
pub(super) struct Reader {
    /// The Postgres connection, which is kept open between reads and closed after an error.
    client: Option<Client>,
    replicas: Vec<outbox::Replica>,
    history: History,
}

impl Reader {
    /// Returns `None` if the database has only an inbox.
    pub(super) async fn read(&mut self, database: &Database) -> Option<Result<Backlog>> {
        let status = panel("Postgres", self.status(database)).await.transpose()?;
        Some(status.map(|status| self.backlog(status)))
    }

    fn backlog(&mut self, OutboxStatus { gauges, replicas, .. }: OutboxStatus) -> Backlog {
        self.history.retain(|(at, _)| at.elapsed() < HISTORY);
        if self.history.is_empty() {
            self.replicas.clear();
        }
        self.history.push_back((Instant::now(), gauges.pending));
        let before = std::mem::replace(&mut self.replicas, replicas);
        let with_rate = |now: &outbox::Replica| Replica {
            name: now.name.clone(),
            share: now.share,
            rows_per_second: before.iter().find_map(|earlier| now.rate_since(earlier)),
        };
        let mut replicas: Vec<_> = self.replicas.iter().map(with_rate).collect();
        replicas.sort_by(|a, b| a.name.cmp(&b.name));
        Backlog {
            pending: gauges.pending,
            oldest_pending_age_ms: (gauges.oldest_pending_age_s * 1000.0) as u64,
            parked: gauges.parked,
            paused: gauges.paused,
            replicas,
            history: self.history.clone(),
        }
    }

    async fn status(&mut self, database: &Database) -> Result<Option<OutboxStatus>> {
        let mut client = match self.client.take() {
            Some(client) if !client.is_closed() => client,
            _ => database.open().await?,
        };
        let status = match outbox::is_inbox_only(&client).await? {
            true => None,
            false => Some(status(&mut client, &database.name, false).await?),
        };
        self.client = Some(client);
        Ok(status)
    }
}
