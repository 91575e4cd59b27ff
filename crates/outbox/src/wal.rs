//! Reads a replication slot, and groups its inserted rows into batches. CDC mode and connector mode each supply a
//! [`Decoder`].

mod queue;

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use futures::FutureExt;
use pgwire_replication::{ReplicationClient, ReplicationConfig, ReplicationEvent};
use time::OffsetDateTime;
use tokio_postgres::{Client, config::Host};

use crate::{Error, SessionOptions, connection::within, pgoutput::POSTGRES_EPOCH, tls};
use queue::Queue;

const APPLICATION_NAME: &str = "brew-relay-stream";
/// If no row is buffered, [`WalReader::next`] yields so that the connection's task can run. After this many consecutive
/// yields without a new row, it returns a partial batch.
const MAX_YIELDS: u32 = 2;
/// Identifies a server. Unlike the system identifier, it differs between a primary and its standbys.
const SERVER_START: &str = "(extract(epoch from pg_postmaster_start_time()) * 1000000)::bigint";

/// The Postgres process that serves a stream.
#[derive(Clone, Copy)]
pub(crate) struct WalSender {
    pub(crate) pid: i32,
    server_start: i64,
}

impl WalSender {
    /// Must run before `START_REPLICATION`. The slot's `active_pid` is already null if the stream has failed at once.
    async fn identify(client: &mut ReplicationClient) -> Result<Self, Error> {
        let rows = client.simple_query(&format!("select pg_backend_pid(), {SERVER_START}")).await?;

        let column = |index: usize| str::from_utf8(rows.first()?.get(index)?.as_ref()?).ok();
        let parse = || Some(Self { pid: column(0)?.parse().ok()?, server_start: column(1)?.parse().ok()? });
        parse().ok_or(Error::Decode("an invalid process id or start time"))
    }

    pub(crate) async fn shares_server_with(self, client: &Client) -> Result<bool, Error> {
        let row = client.query_typed_one(&format!("select {SERVER_START}"), &[]).await?;
        Ok(row.try_get::<_, i64>(0)? == self.server_start)
    }
}

/// The encoding of a stream's text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Utf8,
    Database,
}

/// The committed transaction that a row belongs to.
#[derive(Clone, Copy)]
pub struct Transaction {
    pub(crate) xid: u32,
    pub(crate) commit_lsn: u64,
    pub(crate) committed_at: OffsetDateTime,
    /// The number of Insert messages so far, for all tables.
    pub(crate) inserts: u64,
}

/// Converts pgoutput's messages to rows.
pub trait Decoder {
    /// A decoded row.
    type Row;

    /// The size limit of a batch, which keeps large rows from exhausting memory.
    const MAX_BATCH_BYTES: usize = 8 << 20;

    /// Handles a Relation message, which describes the table of later Insert messages.
    fn relation(&mut self, data: &Bytes) -> Result<(), Error>;

    /// Returns `None` for a row that is not to be published.
    fn insert(&self, data: Bytes, transaction: Transaction) -> Result<Option<Self::Row>, Error>;
}

/// Rows that were read from the replication stream.
#[derive(Debug)]
pub struct WalBatch<R> {
    /// The rows to send, in commit order.
    pub rows: Vec<R>,
    /// Every row committed up to this LSN is in this batch or an earlier one. `None` if the whole batch comes from the
    /// middle of a large transaction.
    pub upto: Option<u64>,
    /// The commit time of the batch's last complete transaction.
    pub committed_at: Option<OffsetDateTime>,
}

impl<R> Default for WalBatch<R> {
    fn default() -> Self {
        Self { rows: Vec::new(), upto: None, committed_at: None }
    }
}

/// An open replication stream.
pub struct WalReader<D: Decoder> {
    pub(crate) sender: WalSender,
    queue: Queue,
    decoder: D,
    /// The transaction whose rows are being received.
    transaction: Option<Transaction>,
    /// The rows received since [`Self::next`] last returned.
    batch: WalBatch<D::Row>,
    batch_bytes: usize,
    /// An error that [`Self::next`] has yet to return.
    failure: Option<Error>,
}

impl<D: Decoder + Default> WalReader<D> {
    /// Starts reading `slot`. Tries the hosts of the database URL in order.
    pub(crate) async fn open(
        options: &SessionOptions,
        slot: &str,
        publication: &str,
        encoding: Encoding,
        configure: impl Fn(ReplicationConfig) -> ReplicationConfig,
    ) -> Result<Self, Error> {
        let mut server = 0;
        loop {
            let (config, has_next_server) = replication_config(options, slot, publication, server).await?;
            let connect = async {
                let mut client = ReplicationClient::connect_gated(configure(config)).await?;
                let sender = WalSender::identify(&mut client).await?;
                if encoding == Encoding::Database {
                    client.simple_query("set client_encoding = SQL_ASCII").await?;
                }
                client.start().await?;
                client.wait_started().await?;
                Ok(Self::new(client, sender))
            };
            match within(options.connect_timeout, connect).await {
                Err(error) if has_next_server => {
                    tracing::debug!(%error, "failed to start replication; trying the next server")
                }
                connected => return connected,
            }
            server += 1;
        }
    }

    fn new(client: ReplicationClient, sender: WalSender) -> Self {
        Self {
            sender,
            queue: Queue::start(client),
            decoder: D::default(),
            transaction: None,
            batch: WalBatch::default(),
            batch_bytes: 0,
            failure: None,
        }
    }

    /// See [`crate::cdc::Changes::next`].
    pub async fn next(&mut self, max_rows: usize, linger: Duration) -> Result<WalBatch<D::Row>, Error> {
        if self.batch.rows.is_empty() && self.batch.upto.is_none() {
            // Return the rows that precede an error first, because the next stream may fail at the same place.
            if let Some(error) = self.failure.take() {
                return Err(error);
            }
            let first = self.queue.receive().await?;
            self.handle_event(first)?;
        }
        if !linger.is_zero() {
            let _elapsed = tokio::time::timeout(linger, self.fill(max_rows)).await;
        }
        let mut yields = 0;
        while !self.is_full(max_rows) && self.failure.is_none() {
            // Without `unconstrained`, Tokio's cooperative budget makes the buffer appear empty after 128 messages.
            let Some(event) = tokio::task::unconstrained(self.queue.receive()).now_or_never() else {
                yields += 1;
                if yields > MAX_YIELDS {
                    break;
                }
                // The buffer may be empty only because the connection's task has not been scheduled, so let that task
                // run.
                tokio::task::yield_now().await;
                continue;
            };
            let before = self.batch.rows.len();
            self.failure = event.and_then(|event| self.handle_event(event)).err();
            if self.batch.rows.len() > before {
                yields = 0;
            }
        }
        self.batch_bytes = 0;
        Ok(std::mem::take(&mut self.batch))
    }

    /// Receives up to `max_rows` rows in advance, for the batch that [`Self::next`] will return. The future never
    /// completes, so run it as one branch of a `select!`. Dropping it loses no rows.
    pub async fn gather(&mut self, max_rows: usize) -> Infallible {
        self.fill(max_rows).await;
        std::future::pending().await
    }

    /// Receives messages until the batch is full or the stream fails. This method is cancellation safe.
    pub async fn fill(&mut self, max_rows: usize) {
        while self.failure.is_none() && !self.is_full(max_rows) {
            let event = tokio::task::unconstrained(self.queue.receive()).await;
            self.failure = event.and_then(|event| self.handle_event(event)).err();
        }
    }

    fn is_full(&self, max_rows: usize) -> bool {
        self.batch.rows.len() >= max_rows || self.batch_bytes >= D::MAX_BATCH_BYTES
    }

    fn handle_event(&mut self, event: ReplicationEvent) -> Result<(), Error> {
        match event {
            ReplicationEvent::Begin { xid, final_lsn, commit_time_micros } => {
                let committed_at = POSTGRES_EPOCH + time::Duration::microseconds(commit_time_micros);
                self.transaction =
                    Some(Transaction { xid, commit_lsn: final_lsn.as_u64(), committed_at, inserts: 0 });
            }
            ReplicationEvent::XLogData { data, .. } => self.handle_wal_data(data)?,
            ReplicationEvent::Commit { end_lsn, .. } => {
                self.batch.upto = Some(end_lsn.as_u64());
                self.batch.committed_at = self.transaction.take().map(|ended| ended.committed_at);
            }
            // The server has already sent every transaction that committed before this LSN.
            ReplicationEvent::KeepAlive { wal_end: reached, .. }
            | ReplicationEvent::Message { lsn: reached, .. } => {
                if self.transaction.is_none() {
                    self.batch.upto = self.batch.upto.max(Some(reached.as_u64()));
                }
            }
            ReplicationEvent::StoppedAt { .. } => return Err(Error::StreamEnded),
        }
        Ok(())
    }

    fn handle_wal_data(&mut self, data: Bytes) -> Result<(), Error> {
        match data.first() {
            Some(b'R') => self.decoder.relation(&data)?,
            Some(b'I') => {
                let transaction =
                    self.transaction.as_mut().ok_or(Error::Decode("an insert outside of a transaction"))?;
                transaction.inserts += 1;
                let bytes = data.len();
                if let Some(row) = self.decoder.insert(data, *transaction)? {
                    self.batch_bytes += bytes;
                    self.batch.rows.push(row);
                }
            }
            // Only an insert is an event.
            _ => {}
        }
        Ok(())
    }

    /// Lets the server remove the WAL up to `lsn`.
    pub fn confirm(&self, lsn: u64) {
        self.queue.confirm(lsn);
    }

    /// Frees the slot. The server may not receive the last confirmed LSN.
    pub async fn close(&mut self) {
        self.queue.close().await;
    }
}

/// Only a privileged role can see whether Postgres has actually chosen the stream, so this reads the setting.
pub(crate) async fn may_be_synchronous(client: &Client) -> Result<bool, Error> {
    let row =
        client.query_typed_one("select lower(current_setting('synchronous_standby_names'))", &[]).await?;
    let names: &str = row.try_get(0)?;
    Ok(names.contains('*') || names.contains(APPLICATION_NAME))
}

/// Fails if commits could wait for Brew's stream in place of a real standby.
pub async fn check_standby_names(client: &Client) -> Result<(), Error> {
    if may_be_synchronous(client).await? {
        return Err(Error::NotReadyForCdc {
            what: "synchronous_standby_names also matches logical replication, which can block commits"
                .to_owned(),
            fix: "list the real standbys by name in that setting".to_owned(),
        });
    }
    Ok(())
}

/// Returns the configuration for the URL's host at index `server`, and whether the URL has another host after it.
async fn replication_config(
    options: &SessionOptions,
    slot: &str,
    publication: &str,
    server: usize,
) -> Result<(ReplicationConfig, bool), Error> {
    let (url, tls) = tls::parse_url(&options.url).await?;
    let text = |text: Option<&str>| text.unwrap_or_default().to_owned();
    let user = text(url.get_user());
    let password = String::from_utf8_lossy(url.get_password().unwrap_or_default()).into_owned();
    let database = url.get_dbname().map_or_else(|| user.clone(), str::to_owned);
    // A single port applies to all hosts.
    let port = url.get_ports().get(server).or(url.get_ports().first()).copied().unwrap_or(5432);
    let host = match url.get_hosts().get(server) {
        #[cfg(unix)]
        Some(Host::Unix(folder)) => folder.to_string_lossy().into_owned(),
        Some(Host::Tcp(host)) => host.clone(),
        None => "127.0.0.1".to_owned(),
    };
    let config = if host.starts_with('/') {
        ReplicationConfig::unix(host, port, user, password, database, slot, publication)
    } else {
        let tls = tls::for_replication(tls, &host);
        ReplicationConfig::new(host, user, password, database, slot, publication)
            .with_port(port)
            .with_tls(tls)
    };
    Ok((config.with_application_name(APPLICATION_NAME), url.get_hosts().len() > server + 1))
}
