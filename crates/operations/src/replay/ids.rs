//! Reads and changes the inbox's rows for a batch of events.
//!
//! `offset 0` makes Postgres look up each id in turn, and `is true` keeps it from using the index on the consumer.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::SystemTime,
};

use inbox::{Parameters, Session};
use tokio_postgres::types::Type;
use uuid::Uuid;

use crate::{Result, error::Context};

/// Finds both forms of each id.
const STORED: &str = "
    select id.number, p.*
      from unnest($2, $3, $4) as id (number, outbox_id, event_id),
           lateral (select outbox_id, source, event_id, processed_at from processed_outbox_ids
                     where (outbox_id, source, event_id) = (0, '', id.event_id) and (consumer = $1) is true
                     union all
                    select outbox_id, source, event_id, processed_at from processed_outbox_ids
                     where (outbox_id, event_id) = (nullif(id.outbox_id, 0), id.event_id) and (consumer = $1) is true
                    offset 0) p";

const REPLAYED: &str = "
    select number, event_id from unnest($2, $3, $4) as id (number, outbox_id, event_id)
     where exists (select from inbox_replayed e
                    where e.event_id = id.event_id
                      and (replay_id = any (array(select r.id from inbox_replays r where consumer = $1))) is true
                   offset 0)";

const WAITING: &str = "
    select number from unnest($2, $3, $4) as id (number, outbox_id, event_id)
     where exists (select from inbox_waiting w where w.event_id = id.event_id and (consumer = $1) is true offset 0)";

/// Deletes the rows $2 to $4, and stores the ids $5 as events of the replay $6.
const REPLAY: &str = "
    with deleted as (
        delete from processed_outbox_ids
         where ctid = any (array(
                   select p.ctid
                     from unnest($2, $3, $4) as id (outbox_id, source, event_id),
                          lateral (select ctid from processed_outbox_ids
                                    where (outbox_id, source, event_id) = (id.outbox_id, id.source, id.event_id)
                                      and (consumer = $1) is true
                                   offset 0) p)))
    insert into inbox_replayed (event_id, replay_id) select unnest($5), $6 on conflict do nothing";

const INSERT: &str = "
    insert into processed_outbox_ids (outbox_id, source, event_id, consumer) select 0, '', unnest($2), $1
        on conflict do nothing";

/// A row of `processed_outbox_ids`.
pub(super) struct StoredId {
    outbox_id: i64,
    source: String,
    pub(super) event_id: Uuid,
    pub(super) processed_at: SystemTime,
}

/// The ids under which the inbox may know some events. The caller numbers the events.
#[derive(Default)]
pub(super) struct Candidates(BTreeSet<(Uuid, Option<i64>, i32)>);

impl Candidates {
    pub(super) fn add(&mut self, number: i32, outbox_id: Option<i64>, ids: &[Uuid]) {
        self.0.extend(ids.iter().map(|id| (*id, outbox_id, number)));
    }

    /// The rows of each event that the inbox has.
    pub(super) async fn stored(&self, session: Session<'_>) -> Result<BTreeMap<i32, Vec<StoredId>>> {
        let mut stored = BTreeMap::<i32, Vec<StoredId>>::new();
        for row in self.query(session, STORED).await? {
            stored.entry(row.try_get("number")?).or_default().push(StoredId {
                outbox_id: row.try_get("outbox_id")?,
                source: row.try_get("source")?,
                event_id: row.try_get("event_id")?,
                processed_at: row.try_get("processed_at")?,
            });
        }
        Ok(stored)
    }

    /// The id of each event that one of the consumer's replays has selected.
    pub(super) async fn replayed(&self, session: Session<'_>) -> Result<BTreeMap<i32, Uuid>> {
        let rows = self.query(session, REPLAYED).await?;
        rows.iter().map(|row| Ok((row.try_get("number")?, row.try_get("event_id")?))).collect()
    }

    /// The events that a receiver has stored as waiting.
    pub(super) async fn waiting(&self, session: Session<'_>) -> Result<BTreeSet<i32>> {
        self.query(session, WAITING).await?.iter().map(|row| Ok(row.try_get("number")?)).collect()
    }

    async fn query(&self, session: Session<'_>, sql: &'static str) -> Result<Vec<tokio_postgres::Row>> {
        if self.0.is_empty() {
            return Ok(Vec::new());
        }

        let (event_ids, outbox_ids, numbers): (Vec<Uuid>, Vec<Option<i64>>, Vec<i32>) =
            self.0.iter().copied().collect();
        let values: &Parameters<'_> =
            &[(&numbers, Type::INT4_ARRAY), (&outbox_ids, Type::INT8_ARRAY), (&event_ids, Type::UUID_ARRAY)];
        Ok(session.query(sql, values).await?)
    }
}

/// Deletes `rows` from the inbox, and stores that the replay has selected `events`.
pub(super) async fn replay(
    session: Session<'_>,
    replay_id: i64,
    events: &BTreeSet<Uuid>,
    rows: &[StoredId],
) -> Result<()> {
    let (outbox_ids, sources, event_ids): (Vec<i64>, Vec<&str>, Vec<Uuid>) =
        rows.iter().map(|row| (row.outbox_id, row.source.as_str(), row.event_id)).collect();
    let events = Vec::from_iter(events);
    let values: &Parameters<'_> = &[
        (&outbox_ids, Type::INT8_ARRAY),
        (&sources, Type::TEXT_ARRAY),
        (&event_ids, Type::UUID_ARRAY),
        (&events, Type::UUID_ARRAY),
        (&replay_id, Type::INT8),
    ];
    session.query(REPLAY, values).await.context("cannot delete the ids")?;
    Ok(())
}

pub(super) async fn insert(session: Session<'_>, ids: &[Uuid]) -> Result<()> {
    session.query(INSERT, &[(&ids, Type::UUID_ARRAY)]).await?;
    Ok(())
}
