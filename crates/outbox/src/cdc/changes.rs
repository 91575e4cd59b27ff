//! Reads the outbox's inserted rows from its replication slot.

use std::{collections::HashMap, convert::Infallible, time::Duration};

use bytes::Bytes;
use pgwire_replication::{Lsn, PgWireError, ReplicationConfig};

use super::{
    PUBLICATION,
    decode::{self, Change, Columns},
};
use crate::{
    Error, SessionOptions, pgoutput,
    wal::{Decoder, Encoding, Transaction, WalBatch, WalReader},
};

/// The number of messages buffered between the connection and [`Changes`]. While the buffer is full, the server has to
/// wait before it sends more.
const BUFFER_MESSAGES: usize = 128;
/// The size limit of one message. No row reaches it, because the table's size checks limit a row to 8 MB.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// How often the confirmed LSN is reported to the server.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// An open replication stream. The server retains the WAL after the [confirmed](Self::confirm) LSN.
pub struct Changes {
    reader: WalReader<Tables>,
    confirmed: u64,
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
        let configure = |config: ReplicationConfig| {
            config
                .with_start_lsn(Lsn::from_u64(from))
                .with_ack_lsn(Lsn::from_u64(from))
                .with_binary(true)
                .with_buffer_size(BUFFER_MESSAGES)
                .with_max_message_size(MAX_MESSAGE_BYTES)
                .with_status_interval(STATUS_INTERVAL)
                .with_wakeup_interval(STATUS_INTERVAL)
                .with_options(format!("-c wal_sender_timeout={}", options.keepalive.as_millis()))
        };
        Ok(Self {
            reader: WalReader::open(options, slot, PUBLICATION, Encoding::Utf8, configure).await?,
            confirmed: from,
        })
    }

    /// Waits for a replication message, and returns up to `max_rows` of the rows received. After the first message, it
    /// waits up to `linger` for the batch to fill. This method is cancellation safe.
    ///
    /// # Errors
    /// Returns an error if the stream has ended or a message cannot be decoded. No row is lost, because the next stream
    /// starts at the confirmed LSN.
    pub async fn next(&mut self, max_rows: usize, linger: Duration) -> Result<WalBatch<Change>, Error> {
        self.reader.next(max_rows, linger).await
    }

    /// See [`WalReader::gather`].
    pub async fn gather(&mut self, max_rows: usize) -> Infallible {
        self.reader.gather(max_rows).await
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
            self.reader.confirm(lsn);
        }
    }

    /// Closes the replication stream, so that a new stream can use the slot at once. The server may not receive the
    /// last confirmed LSN. That is harmless, because the leader skips the rows that are already marked.
    pub async fn close(mut self) {
        self.reader.close().await;
    }
}

/// The columns of each relation id. The value is `None` if the table is not the outbox.
#[derive(Default)]
struct Tables(HashMap<u32, Option<Columns>>);

impl Decoder for Tables {
    type Row = Change;

    fn relation(&mut self, data: &Bytes) -> Result<(), Error> {
        let (id, columns) = decode::relation(data)?;
        self.0.insert(id, columns);
        Ok(())
    }

    fn insert(&self, data: Bytes, transaction: Transaction) -> Result<Option<Change>, Error> {
        let Some(columns) = pgoutput::table_of(&data, &self.0)? else { return Ok(None) };
        Ok(Some(decode::insert(data, columns, transaction.xid)?).filter(|change| !change.settled))
    }
}
