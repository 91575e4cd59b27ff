//! The stream of what is inserted into the outbox, in commit order, from its replication slot.

use std::{collections::HashMap, convert::Infallible, time::Duration};

use bytes::Bytes;
use futures::FutureExt;
use pgwire_replication::{Lsn, PgWireError, ReplicationClient, ReplicationConfig, ReplicationEvent};
use time::OffsetDateTime;
use tokio_postgres::config::Host;

use super::{
    PUBLICATION,
    decode::{Change, Columns, insert, relation, relation_of},
};
use crate::{Error, SessionOptions, tls};

/// Messages that wait between the connection and [`Changes`]; the server waits for room in here.
const BUFFER: usize = 128;
/// How often a batch that has room gives way to who fills the buffer.
const YIELDS: u32 = 2;
/// No row is so large: [`MAX_PAYLOAD_BYTES`](crate::MAX_PAYLOAD_BYTES), as the table's checks let it pass, is 8 MB
/// at most.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// A batch ends at so many bytes, so that large rows do not fill the memory.
const MAX_BATCH_BYTES: usize = 8 << 20;
/// How often the server is told how far we are.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Rows in commit order.
#[derive(Debug, Default)]
pub struct Batch {
    /// What is to be sent.
    pub rows: Vec<Change>,
    /// With these rows, all that was committed up to here is complete. None while a large transaction goes on.
    pub upto: Option<u64>,
    /// When the last of the transactions was committed.
    pub committed_at: Option<OffsetDateTime>,
}

/// An open stream. The server keeps the log from what was [confirmed](Self::confirm) on.
pub struct Changes {
    client: ReplicationClient,
    tables: HashMap<u32, Option<Columns>>,
    /// The transaction whose rows are coming.
    open: Option<u32>,
    confirmed: u64,
    /// What has come and was not asked for yet.
    batch: Batch,
    /// How much memory it holds.
    bytes: usize,
    /// Why nothing more comes.
    failed: Option<Error>,
}

impl Changes {
    /// Opens a replication connection as the stream does, without creating or reading a slot.
    ///
    /// # Errors
    /// [`Error::NotReadyForCdc`] with the server's reason, if the connection fails.
    pub async fn check_connection(options: &SessionOptions) -> Result<(), Error> {
        match Self::open(options, "brew_connection_check", 0).await {
            Ok(changes) => changes.close().await,
            // undefined_object: the server accepted the login and looked for the slot.
            Err(Error::Stream(PgWireError::Server(reason))) if reason.contains("SQLSTATE 42704") => {}
            Err(error) => {
                return Err(Error::NotReadyForCdc {
                    what: format!("cannot open a replication connection ({})", telemetry::chain(&error)),
                    fix: "check pg_hba.conf and max_wal_senders, and connect without a pooler".to_owned(),
                });
            }
        }
        Ok(())
    }

    /// Reads `slot` from `from` on, up to which everything is done with.
    pub(super) async fn open(options: &SessionOptions, slot: &str, from: u64) -> Result<Self, Error> {
        let mut server = 0;
        let client = loop {
            let (config, more) = config(options, slot, from, server)?;
            let begin = async {
                let mut client = ReplicationClient::connect(config).await?;
                client.wait_started().await?;
                Ok::<_, Error>(client)
            };
            let silent = |_| Err(Error::Silent(options.connect_timeout));
            match tokio::time::timeout(options.connect_timeout, begin).await.unwrap_or_else(silent) {
                Err(error) if more => {
                    tracing::debug!(%error, "failed to start replication; trying the next server")
                }
                begun => break begun?,
            }
            server += 1;
        };
        let (tables, batch) = (HashMap::new(), Batch::default());
        Ok(Self { client, tables, open: None, confirmed: from, batch, bytes: 0, failed: None })
    }

    /// Waits until something comes, and takes what is there, up to `max_rows`; and what comes within `patience`, where
    /// that is not zero. Cancellation safe.
    ///
    /// # Errors
    /// The stream has ended, or says what cannot be understood. Nothing is lost: another begins where this one was
    /// confirmed.
    pub async fn next(&mut self, max_rows: usize, patience: Duration) -> Result<Batch, Error> {
        if let Some(error) = self.failed.take() {
            return Err(error);
        }
        if self.batch.rows.is_empty() && self.batch.upto.is_none() {
            let first = self.client.recv().await?;
            self.take(first.ok_or(Error::StreamEnded)?)?;
        }
        if !patience.is_zero() {
            let _late = tokio::time::timeout(patience, self.fill(max_rows)).await;
        }
        let mut yields = 0;
        while !self.full(max_rows) && self.failed.is_none() {
            // Unconstrained: else the runtime says "nothing is there" after 128 messages.
            let Some(event) = tokio::task::unconstrained(self.client.recv()).now_or_never() else {
                yields += 1;
                if yields > YIELDS {
                    break;
                }
                // Who fills the buffer may only be waiting for its turn.
                tokio::task::yield_now().await;
                continue;
            };
            let before = self.batch.rows.len();
            self.take(event?.ok_or(Error::StreamEnded)?)?;
            if self.batch.rows.len() > before {
                yields = 0;
            }
        }
        self.bytes = 0;
        Ok(std::mem::take(&mut self.batch))
    }

    /// Takes what comes while something else is done, up to `max_rows`, for the [next](Self::next) batch. Never
    /// returns: to be dropped, which loses nothing.
    pub async fn gather(&mut self, max_rows: usize) -> Infallible {
        self.fill(max_rows).await;
        std::future::pending().await
    }

    /// Takes what comes, until there are `max_rows`, or nothing more comes. Cancellation safe.
    async fn fill(&mut self, max_rows: usize) {
        while self.failed.is_none() && !self.full(max_rows) {
            let taken = match tokio::task::unconstrained(self.client.recv()).await {
                Ok(Some(event)) => self.take(event),
                Ok(None) => Err(Error::StreamEnded),
                Err(error) => Err(error.into()),
            };
            self.failed = taken.err();
        }
    }

    fn full(&self, max_rows: usize) -> bool {
        self.batch.rows.len() >= max_rows || self.bytes >= MAX_BATCH_BYTES
    }

    fn take(&mut self, event: ReplicationEvent) -> Result<(), Error> {
        match event {
            ReplicationEvent::Begin { xid, .. } => self.open = Some(xid),
            ReplicationEvent::XLogData { data, .. } => self.change(data)?,
            ReplicationEvent::Commit { end_lsn, commit_time_micros, .. } => {
                self.open = None;
                self.batch.upto = Some(end_lsn.as_u64());
                self.batch.committed_at = Some(super::at(commit_time_micros));
            }
            // All that was committed before is sent before.
            ReplicationEvent::KeepAlive { wal_end: reached, .. }
            | ReplicationEvent::Message { lsn: reached, .. } => {
                if self.open.is_none() {
                    self.batch.upto = self.batch.upto.max(Some(reached.as_u64()));
                }
            }
            ReplicationEvent::StoppedAt { .. } => return Err(Error::StreamEnded),
        }
        Ok(())
    }

    fn change(&mut self, data: Bytes) -> Result<(), Error> {
        match data.first() {
            Some(b'R') => {
                let (id, columns) = relation(&data)?;
                self.tables.insert(id, columns);
            }
            Some(b'I') => {
                let table = relation_of(&data).and_then(|id| self.tables.get(&id));
                let xid = self.open.ok_or(Error::Decode("an insert outside of a transaction"))?;
                if let Some(columns) = table.ok_or(Error::Decode("an insert into an unknown table"))? {
                    let bytes = data.len();
                    let change = insert(data, columns, xid)?;
                    if !change.settled {
                        self.bytes += bytes;
                        self.batch.rows.push(change);
                    }
                }
            }
            // Marks, and partitions that are dropped, are not published; types and origins tell nothing here.
            _ => {}
        }
        Ok(())
    }

    /// From where another stream would begin.
    #[must_use]
    pub fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Lets the server forget the log up to `lsn`: all that was committed up to there is acknowledged and marked.
    pub fn confirm(&mut self, lsn: u64) {
        if lsn > self.confirmed {
            self.confirmed = lsn;
            self.client.update_applied_lsn(Lsn::from_u64(lsn));
        }
    }

    /// Ends the stream, so that another may begin at once. The server may not have heard of the last that was
    /// confirmed, which costs nothing: where we are stands in the database, too.
    pub async fn close(mut self) {
        if let Err(error) = self.client.shutdown().await {
            tracing::debug!(%error, "failed to close the replication stream");
        }
    }
}

/// For one of the servers that the URL names, from 0 on; and whether it names another behind it.
fn config(
    options: &SessionOptions,
    slot: &str,
    from: u64,
    server: usize,
) -> Result<(ReplicationConfig, bool), Error> {
    let (url, tls) = tls::read(&options.url)?;
    let text = |text: Option<&str>| text.unwrap_or_default().to_owned();
    let user = text(url.get_user());
    let password = String::from_utf8_lossy(url.get_password().unwrap_or_default()).into_owned();
    let database = url.get_dbname().map_or_else(|| user.clone(), str::to_owned);
    // One port may be that of all.
    let port = url.get_ports().get(server).or(url.get_ports().first()).copied().unwrap_or(5432);
    let host = match url.get_hosts().get(server) {
        #[cfg(unix)]
        Some(Host::Unix(folder)) => folder.to_string_lossy().into_owned(),
        Some(Host::Tcp(host)) => host.clone(),
        None => "127.0.0.1".to_owned(),
    };
    let config = if host.starts_with('/') {
        ReplicationConfig::unix(host, port, user, password, database, slot, PUBLICATION)
    } else {
        let tls = tls::of_stream(tls, &host);
        ReplicationConfig::new(host, user, password, database, slot, PUBLICATION)
            .with_port(port)
            .with_tls(tls)
    };
    let config = config
        .with_start_lsn(Lsn::from_u64(from))
        .with_ack_lsn(Lsn::from_u64(from))
        .with_binary(true)
        .with_buffer_size(BUFFER)
        .with_max_message_size(MAX_MESSAGE_BYTES)
        .with_status_interval(STATUS_INTERVAL)
        .with_wakeup_interval(STATUS_INTERVAL)
        .with_options(format!("-c wal_sender_timeout={}", options.keepalive.as_millis()))
        .with_application_name("brew-relay-stream");
    Ok((config, url.get_hosts().len() > server + 1))
}
