//! Reads the outbox's inserted rows from its replication slot, and groups them into batches.

use std::{collections::HashMap, convert::Infallible, time::Duration};

use bytes::Bytes;
use futures::FutureExt;
use pgwire_replication::{Lsn, PgWireError, ReplicationClient, ReplicationConfig, ReplicationEvent};
use time::OffsetDateTime;
use tokio_postgres::config::Host;

use super::{
    PUBLICATION,
    decode::{self, Change, Columns, POSTGRES_EPOCH},
};
use crate::{Error, SessionOptions, tls};

/// The number of messages buffered between the connection and [`Changes`]. While the buffer is full, the server has to
/// wait before it sends more.
const BUFFER_MESSAGES: usize = 128;
/// If no row is buffered, [`Changes::next`] yields so that the connection's task can run. After this many consecutive
/// yields without a new row, it returns a partial batch.
const MAX_YIELDS: u32 = 2;
/// The size limit of one message. No row reaches it, because the table's size checks limit a row to 8 MB.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// The size limit of a batch, which keeps large rows from exhausting memory.
const MAX_BATCH_BYTES: usize = 8 << 20;
/// How often the confirmed LSN is reported to the server.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Rows that were read from the replication stream, in commit order.
#[derive(Debug, Default)]
pub struct Batch {
    /// The rows to send.
    pub rows: Vec<Change>,
    /// Every row committed up to this LSN is in this batch or an earlier one. `None` if the whole batch comes from the
    /// middle of a large transaction.
    pub upto: Option<u64>,
    /// The commit time of the batch's last complete transaction.
    pub committed_at: Option<OffsetDateTime>,
}

/// An open replication stream. The server retains the WAL after the [confirmed](Self::confirm) LSN.
pub struct Changes {
    client: ReplicationClient,
    /// Maps each relation id to the table's columns, as described by its Relation message. The value is `None` if the
    /// table is not the outbox.
    tables: HashMap<u32, Option<Columns>>,
    /// The transaction whose rows are being received.
    open_xid: Option<u32>,
    confirmed: u64,
    /// The rows received since [`Self::next`] last returned.
    batch: Batch,
    batch_bytes: usize,
    /// An error that [`Self::next`] has yet to return.
    failure: Option<Error>,
}

impl Changes {
    /// Tests whether a replication connection can be opened, without creating or reading a slot.
    ///
    /// # Errors
    /// Returns [`Error::NotReadyForCdc`] with the server's reason if the connection fails.
    pub async fn check_connection(options: &SessionOptions) -> Result<(), Error> {
        match Self::open(options, "brew_connection_check", 0).await {
            Ok(changes) => changes.close().await,
            // The check names a slot that does not exist, so undefined_object is the expected error. It shows that the
            // server accepted the login.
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

    /// Starts reading `slot` at the LSN `from`, and confirms that LSN, so the server may remove earlier WAL. Tries the
    /// hosts of the database URL in order.
    pub(super) async fn open(options: &SessionOptions, slot: &str, from: u64) -> Result<Self, Error> {
        let mut server = 0;
        let client = loop {
            let (config, has_next_server) = replication_config(options, slot, from, server).await?;
            let connect = async {
                let mut client = ReplicationClient::connect(config).await?;
                client.wait_started().await?;
                Ok::<_, Error>(client)
            };
            let timed_out = |_| Err(Error::Silent(options.connect_timeout));
            match tokio::time::timeout(options.connect_timeout, connect).await.unwrap_or_else(timed_out) {
                Err(error) if has_next_server => {
                    tracing::debug!(%error, "failed to start replication; trying the next server")
                }
                connected => break connected?,
            }
            server += 1;
        };
        let (tables, batch) = (HashMap::new(), Batch::default());
        Ok(Self { client, tables, open_xid: None, confirmed: from, batch, batch_bytes: 0, failure: None })
    }

    /// Waits for a replication message, and returns up to `max_rows` of the rows received. After the first message, it
    /// waits up to `linger` for the batch to fill. This method is cancellation safe.
    ///
    /// # Errors
    /// Returns an error if the stream has ended or a message cannot be decoded. No row is lost, because the next stream
    /// starts at the confirmed LSN.
    pub async fn next(&mut self, max_rows: usize, linger: Duration) -> Result<Batch, Error> {
        if let Some(error) = self.failure.take() {
            return Err(error);
        }
        if self.batch.rows.is_empty() && self.batch.upto.is_none() {
            let first = self.client.recv().await?;
            self.handle_event(first.ok_or(Error::StreamEnded)?)?;
        }
        if !linger.is_zero() {
            let _elapsed = tokio::time::timeout(linger, self.fill(max_rows)).await;
        }
        let mut yields = 0;
        while !self.is_full(max_rows) && self.failure.is_none() {
            // Without `unconstrained`, Tokio's cooperative budget makes the buffer appear empty after 128 messages.
            let Some(event) = tokio::task::unconstrained(self.client.recv()).now_or_never() else {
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
            self.handle_event(event?.ok_or(Error::StreamEnded)?)?;
            if self.batch.rows.len() > before {
                yields = 0;
            }
        }
        self.batch_bytes = 0;
        Ok(std::mem::take(&mut self.batch))
    }

    /// Receives up to `max_rows` rows in advance, for the batch that [`Self::next`] will return. The future never
    /// completes, so run it in a `select!` beside other work. Dropping it loses no rows.
    pub async fn gather(&mut self, max_rows: usize) -> Infallible {
        self.fill(max_rows).await;
        std::future::pending().await
    }

    /// Receives messages until the batch is full or the stream fails. This method is cancellation safe.
    async fn fill(&mut self, max_rows: usize) {
        while self.failure.is_none() && !self.is_full(max_rows) {
            let handled = match tokio::task::unconstrained(self.client.recv()).await {
                Ok(Some(event)) => self.handle_event(event),
                Ok(None) => Err(Error::StreamEnded),
                Err(error) => Err(error.into()),
            };
            self.failure = handled.err();
        }
    }

    fn is_full(&self, max_rows: usize) -> bool {
        self.batch.rows.len() >= max_rows || self.batch_bytes >= MAX_BATCH_BYTES
    }

    fn handle_event(&mut self, event: ReplicationEvent) -> Result<(), Error> {
        match event {
            ReplicationEvent::Begin { xid, .. } => self.open_xid = Some(xid),
            ReplicationEvent::XLogData { data, .. } => self.handle_wal_data(data)?,
            ReplicationEvent::Commit { end_lsn, commit_time_micros, .. } => {
                self.open_xid = None;
                self.batch.upto = Some(end_lsn.as_u64());
                self.batch.committed_at =
                    Some(POSTGRES_EPOCH + time::Duration::microseconds(commit_time_micros));
            }
            // The server has already sent every transaction that committed before this LSN.
            ReplicationEvent::KeepAlive { wal_end: reached, .. }
            | ReplicationEvent::Message { lsn: reached, .. } => {
                if self.open_xid.is_none() {
                    self.batch.upto = self.batch.upto.max(Some(reached.as_u64()));
                }
            }
            ReplicationEvent::StoppedAt { .. } => return Err(Error::StreamEnded),
        }
        Ok(())
    }

    fn handle_wal_data(&mut self, data: Bytes) -> Result<(), Error> {
        match data.first() {
            Some(b'R') => {
                let (id, columns) = decode::relation(&data)?;
                self.tables.insert(id, columns);
            }
            Some(b'I') => {
                let table = decode::relation_id(&data).and_then(|id| self.tables.get(&id));
                let xid = self.open_xid.ok_or(Error::Decode("an insert outside of a transaction"))?;
                if let Some(columns) = table.ok_or(Error::Decode("an insert into an unknown table"))? {
                    let bytes = data.len();
                    let change = decode::insert(data, columns, xid)?;
                    if !change.settled {
                        self.batch_bytes += bytes;
                        self.batch.rows.push(change);
                    }
                }
            }
            // Ignore all other messages. The publication omits updates and deletes, and Type and Origin messages are
            // not needed.
            _ => {}
        }
        Ok(())
    }

    /// The confirmed LSN, at which the next stream would start.
    #[must_use]
    pub fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Confirms `lsn`, which lets the server remove the WAL up to it. Every row that was committed up to `lsn` must
    /// already be acknowledged and marked.
    pub fn confirm(&mut self, lsn: u64) {
        if lsn > self.confirmed {
            self.confirmed = lsn;
            self.client.update_applied_lsn(Lsn::from_u64(lsn));
        }
    }

    /// Closes the replication stream, so that a new stream can use the slot at once. The server may not receive the
    /// last confirmed LSN. That is harmless, because the table `outbox_stream` stores that LSN too.
    pub async fn close(mut self) {
        if let Err(error) = self.client.shutdown().await {
            tracing::debug!(%error, "failed to close the replication stream");
        }
    }
}

/// Returns the configuration for the URL's host at index `server`, and whether the URL has another host after it.
async fn replication_config(
    options: &SessionOptions,
    slot: &str,
    from: u64,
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
        ReplicationConfig::unix(host, port, user, password, database, slot, PUBLICATION)
    } else {
        let tls = tls::for_replication(tls, &host);
        ReplicationConfig::new(host, user, password, database, slot, PUBLICATION)
            .with_port(port)
            .with_tls(tls)
    };
    let config = config
        .with_start_lsn(Lsn::from_u64(from))
        .with_ack_lsn(Lsn::from_u64(from))
        .with_binary(true)
        .with_buffer_size(BUFFER_MESSAGES)
        .with_max_message_size(MAX_MESSAGE_BYTES)
        .with_status_interval(STATUS_INTERVAL)
        .with_wakeup_interval(STATUS_INTERVAL)
        .with_options(format!("-c wal_sender_timeout={}", options.keepalive.as_millis()))
        .with_application_name("brew-relay-stream");
    Ok((config, url.get_hosts().len() > server + 1))
}
