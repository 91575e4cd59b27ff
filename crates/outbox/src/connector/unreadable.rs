//! Finds the end of the WAL that Postgres cannot decode, because the publication did not exist while it was written.
//!
//! No catalog has the LSN at which a publication was created, so this opens the stream at trial positions. The streams
//! confirm nothing. The SQL functions for decoding would be simpler, but an error in one can crash older servers.

use std::{convert::Infallible, ops::Range, time::Duration};

use tokio::time::{sleep, timeout};
use tokio_postgres::Client;

use super::{
    Definition, Reader,
    leader::{is_undecodable, open_stream},
};
use crate::{
    Error, SessionOptions,
    cdc::{SlotState, slot},
    connection::within,
    wal::Encoding,
};

/// The first step of the search. The steps double, so that it seldom passes a readable part between two bad ones.
const FIRST_STEP_BYTES: u64 = 1024;
const MAX_SILENCE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the LSN just after the commit of the last transaction in the unreadable part at the start of `unread`.
pub(super) async fn first_readable(
    client: &Client,
    url: &str,
    definition: &Definition,
    unread: Range<u64>,
) -> Result<u64, Error> {
    let options = SessionOptions {
        url: url.to_owned(),
        connect_timeout: MAX_SILENCE,
        idle_in_transaction_timeout: MAX_SILENCE,
        keepalive: MAX_SILENCE,
        prepared: true,
        pooled: false,
    };
    let search = Search { client, options, definition, end: unread.end };

    tokio::select! {
        found = search.run(unread.start) => found,
        Err(error) = keep_session(client) => Err(error),
    }
}

/// Postgres ends a silent session that holds the slot's lock.
async fn keep_session(client: &Client) -> Result<Infallible, Error> {
    loop {
        sleep(PING_INTERVAL).await;
        client.batch_execute("select").await?;
    }
}

struct Search<'a> {
    client: &'a Client,
    options: SessionOptions,
    definition: &'a Definition,
    end: u64,
}

impl Search<'_> {
    async fn run(&self, start: u64) -> Result<u64, Error> {
        if self.is_readable(start).await? {
            return Ok(start);
        }

        let mut unreadable = start;
        let mut readable = self.end;
        let mut step = FIRST_STEP_BYTES;
        while unreadable + 1 < readable {
            let trial = unreadable + step.min((readable - unreadable) / 2);
            match self.is_readable(trial).await? {
                true => readable = trial,
                false => unreadable = trial,
            }
            step = step.saturating_mul(2);
        }
        Ok(readable)
    }

    async fn is_readable(&self, lsn: u64) -> Result<bool, Error> {
        within(MAX_SILENCE, self.await_free_slot()).await?;
        let encoding =
            if self.definition.publication.is_ascii() { Encoding::Database } else { Encoding::Utf8 };
        let mut reader = open_stream(&self.options, self.definition, lsn, encoding).await?;

        let read = self.read_transaction(&mut reader).await;
        let _closed = timeout(MAX_SILENCE, reader.close()).await;
        match read {
            Err(error) if is_undecodable(&error) => Ok(false),
            read => read.map(|()| true),
        }
    }

    async fn await_free_slot(&self) -> Result<(), Error> {
        while self.slot_reader().await?.is_some() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn slot_reader(&self) -> Result<Option<i32>, Error> {
        match slot::state(self.client, &self.definition.slot).await? {
            SlotState::Usable { active_pid, .. } => Ok(active_pid),
            _ => Ok(None),
        }
    }

    /// Reads to the commit of the first transaction that has a row, or to the end.
    async fn read_transaction(&self, reader: &mut Reader) -> Result<(), Error> {
        let mut has_row = false;
        loop {
            // A batch of one row ends with that row, so its `upto` belongs to an earlier transaction.
            let Ok(batch) = timeout(MAX_SILENCE, reader.next(1, Duration::ZERO)).await else {
                // Postgres sends nothing while it decodes the WAL before the stream's start.
                match self.slot_reader().await? == Some(reader.sender.pid) {
                    true => continue,
                    false => return Err(Error::StreamEnded),
                }
            };
            let batch = batch?;
            if batch.upto.is_some_and(|lsn| has_row || lsn >= self.end) {
                return Ok(());
            }
            has_row |= !batch.rows.is_empty();
        }
    }
}
