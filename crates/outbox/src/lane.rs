//! The Postgres side of exactly-once delivery. A **lane** is a fixed group of shards with its own Kafka transactional
//! id. A **progress record** is a Kafka record that lists the events of one Kafka transaction. See
//! `docs/design/exactly-once.md`.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use tokio_postgres::{Client, types::Type};
use uuid::Uuid;

use crate::{
    Claim, Error, SHARDS, Session,
    claim::{RowKey, update_rows},
    connection::IS_DIRECT,
};

/// The number of lanes. It must never change, because a lane's number is part of its Kafka transactional id. A
/// publisher can fence the lane's previous publisher only by using the same transactional id.
pub const LANES: i16 = 4;

/// The SQL expression for the first key of a lane's two-key advisory lock. The second key is the lane's number.
pub(crate) const LOCK_KEY: &str = "
    (select hashtext(concat('brew_outbox_lane', nullif(relnamespace::regnamespace::text, 'public')))
       from pg_class where oid = 'outbox'::regclass)";
const CANDIDATES: &str = "
    select id, created_at, event_id from outbox
     where id = any ($1::bigint[]) and created_at between $2 and $3";

/// The lane of `shard`.
#[must_use]
pub fn lane_of(shard: i16) -> i16 {
    shard.rem_euclid(SHARDS) % LANES
}

/// The value of a progress record, which lists the events of one Kafka transaction.
///
/// Another outbox with the same name, such as a copy of this database, may have written the record. The record's row
/// ids may then belong to different events in this outbox. A row therefore counts as sent only if its event id matches
/// too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    ids: Vec<i64>,
    /// The earliest `created_at` of the rows, in Unix microseconds. `last_us` is the latest.
    first_us: i64,
    last_us: i64,
    /// The event id of each row in `ids`. Empty if a publisher older than version 1.1.0 wrote the record.
    #[serde(default)]
    event_ids: Vec<Uuid>,
}

/// The result of [`Session::mark_progress`]: how many rows it marked, and how many progress records matched no row.
#[derive(Debug, Clone, Copy, Default)]
pub struct CaughtUp {
    /// The number of rows marked.
    pub marked: u64,
    /// The number of progress records that match no event in this outbox.
    pub foreign: u64,
}

impl Progress {
    /// The number of events.
    #[must_use]
    pub fn event_count(&self) -> usize {
        self.ids.len()
    }

    /// When the newest event was created.
    #[must_use]
    pub fn newest(&self) -> Option<OffsetDateTime> {
        from_micros(self.last_us)
    }

    /// Whether the outbox has none of the events that this record lists. In that case, another outbox sent the events,
    /// or their rows were pruned or were lost in a restore.
    pub async fn is_foreign(&self, client: &Client) -> Result<bool, Error> {
        Ok(self.matching_rows(client).await?.is_empty())
    }

    async fn matching_rows(&self, client: &Client) -> Result<Vec<RowKey>, Error> {
        let range = (from_micros(self.first_us), from_micros(self.last_us));
        let events: HashSet<(i64, Uuid)> =
            self.ids.iter().copied().zip(self.event_ids.iter().copied()).collect();
        let mut keys = Vec::new();
        for row in client.query(CANDIDATES, &[&self.ids, &range.0, &range.1]).await? {
            let key = RowKey::of(&row)?;
            if events.is_empty() || events.contains(&(key.id, row.try_get("event_id")?)) {
                keys.push(key);
            }
        }
        // A record without event ids must pass two checks to match. Each of its row ids must belong to exactly one row.
        // The earliest and latest `created_at` of those rows must equal `first_us` and `last_us`.
        let (ids, created) = RowKey::columns(&keys);
        let is_same_batch = ids.len() == self.ids.len()
            && ids.iter().collect::<HashSet<_>>() == self.ids.iter().collect()
            && (created.iter().min().copied(), created.iter().max().copied()) == range;
        Ok(if !events.is_empty() || is_same_batch { keys } else { Vec::new() })
    }

    /// Whether the record has enough detail to distinguish it from a record of another outbox. It needs either event
    /// ids or timestamps with microsecond precision. Timestamps that are rounded to milliseconds could be equal in two
    /// outboxes.
    fn identifies_events(&self) -> bool {
        !self.event_ids.is_empty() || self.first_us % 1000 != 0 || self.last_us % 1000 != 0
    }
}

impl Session {
    /// Tries to take the lane's advisory lock, which lasts as long as the session. The lock's only purpose is to stop
    /// publishers from repeatedly fencing each other's Kafka producers. The lock does not work behind a pooler in
    /// transaction mode.
    pub async fn try_lock_lane(&mut self, lane: i16) -> Result<bool, Error> {
        self.roll_back_claim().await?;
        // The idle timeout takes the lock from a frozen publisher. One statement sets it and takes the lock, because
        // the publisher could freeze between two. The session already has a timeout for its transactions.
        let lock = format!(
            "select case when ({IS_DIRECT}) then set_config('idle_session_timeout', '{}', false) end
              where pg_try_advisory_lock({LOCK_KEY}, $1::smallint::int)",
            self.idle_timeout.as_millis()
        );
        Ok(self.client.query_opt(&lock, &[&lane]).await?.is_some())
    }

    /// Returns the outbox's name, and the Kafka offset at which to resume reading the lane's progress records. The rows
    /// of all earlier records are already marked as published.
    pub async fn lane(&mut self, lane: i16) -> Result<(String, i64), Error> {
        self.roll_back_claim().await?;
        let sql = "select outbox_source_name() as source, progress_offset from outbox_lane where lane = $1";
        let row = self.client.query_one(sql, &[&lane]).await?;
        Ok((row.try_get("source")?, row.try_get("progress_offset")?))
    }

    /// Marks the rows of each progress record in `records` as published. Stores `offset` as the Kafka offset of the
    /// next progress record to read for the lane. `cluster` is the id of the cluster that has the records.
    pub async fn mark_progress(
        &mut self,
        lane: i16,
        cluster: Option<&str>,
        records: &[Progress],
        offset: i64,
    ) -> Result<CaughtUp, Error> {
        self.roll_back_claim().await?;
        let tx = database::session::begin(&mut self.client).await?;
        // No shard is locked here, so only this lock keeps a move from coming before the commit.
        let lock = "select from outbox_control where (kafka_cluster <> $1) is not true for share";
        tx.query_typed_opt(lock, &[(&cluster, Type::TEXT)]).await?.ok_or(Error::Moved)?;

        let mut caught_up = CaughtUp::default();
        for record in records {
            let keys = record.matching_rows(tx.client()).await?;
            caught_up.foreign += u64::from(keys.is_empty());
            if record.identifies_events() {
                caught_up.marked += update_rows(tx.client(), &self.statements.mark_published, &keys).await?;
            }
        }
        advance(tx.client(), lane, offset).await?;
        tx.commit().await?;
        Ok(caught_up)
    }
}

impl Claim<'_> {
    /// Builds the progress record for the rows at `positions` in [`Self::rows`]. Returns `None` if `positions` is
    /// empty.
    pub fn progress(&self, positions: &[usize]) -> Result<Option<Progress>, Error> {
        let created = || self.rows_at(positions).map(|row| to_micros(row.key.created_at));
        let ids = self.rows_at(positions).map(|row| row.key.id).collect();
        let event_ids = self.rows_at(positions).map(|row| row.event_id()).collect::<Result<_, _>>()?;
        let range = created().min().zip(created().max());
        Ok(range.map(|(first_us, last_us)| Progress { ids, first_us, last_us, event_ids }))
    }

    /// Stores `offset` in `outbox_lane`, as part of the claim's transaction. `offset` is the Kafka offset that follows
    /// the lane's newest progress record.
    pub async fn record_progress(&self, lane: i16, offset: i64) -> Result<(), Error> {
        advance(&self.session.client, lane, offset).await
    }
}

async fn advance(client: &Client, lane: i16, offset: i64) -> Result<(), Error> {
    client
        .execute_typed(include_str!("../sql/advance_lane.sql"), &[(&lane, Type::INT2), (&offset, Type::INT8)])
        .await?;
    Ok(())
}

fn to_micros(at: OffsetDateTime) -> i64 {
    i64::try_from(at.unix_timestamp_nanos() / 1000).unwrap_or(i64::MAX)
}

fn from_micros(micros: i64) -> Option<OffsetDateTime> {
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(micros) * 1000).ok()
}
