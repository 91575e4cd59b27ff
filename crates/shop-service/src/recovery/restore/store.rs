//! The queries of the restore check. `mod.rs` defines the terms.

use std::collections::BTreeSet;

use events::Place;
use messaging::Offsets;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbErr, QueryResult, RuntimeErr,
    TransactionTrait, Value,
};
use uuid::Uuid;

use super::Delivery;
use crate::{recovery::Error, statement};

const FENCED: &str = "the database has restarted or been restored, and has not been compared with Kafka yet";

/// The state of the restore check, mostly from the single row of the `restore_check` table.
pub(super) struct State {
    /// The result of `database_incarnation()`, which changes with every restart, failover or restore.
    pub(super) incarnation: String,
    pub(super) passed: bool,
    pub(super) checkpoint: Option<Offsets>,
    pub(super) read_since_ms: Option<i64>,
    pub(super) open_findings: i64,
}

/// Stops a transaction from acting on a database that has not passed the restore check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fence {
    /// The check must have passed. Use this in a process that runs a [`Monitor`](super::Monitor).
    Required,
    /// Like `Required`, but also accepts a database on which no check was ever started. Use this in a program that may
    /// run without a [`Monitor`](super::Monitor).
    Optional,
}

impl Fence {
    /// Begins a transaction. Fails with a retryable error until the database has passed the restore check.
    pub async fn begin(self, db: &DatabaseConnection) -> Result<DatabaseTransaction, DbErr> {
        let tx = db.begin().await?;
        self.check(&tx).await?;
        Ok(tx)
    }

    /// Whether [`Self::begin`] would allow a transaction.
    pub async fn is_open(self, db: &impl ConnectionTrait) -> Result<bool, DbErr> {
        let sql = "select 1 where coalesce(restore_check_passed(), $1)";
        Ok(!query(db, sql, [(self == Self::Optional).into()]).await?.is_empty())
    }

    pub(crate) async fn check(self, db: &impl ConnectionTrait) -> Result<(), DbErr> {
        if self.is_open(db).await? {
            Ok(())
        } else {
            Err(DbErr::Exec(RuntimeErr::Internal(FENCED.to_owned())))
        }
    }
}

/// Stores a finding, which is a note about something that could not be recovered. `brewctl reconcile` shows the
/// findings to an operator.
pub async fn record_finding(tx: &DatabaseTransaction, subject: &str, finding: &str) -> Result<(), DbErr> {
    let sql = "
        insert into restore_findings (subject, finding) values ($1, left($2, 500))
            on conflict (subject, finding) do update set found_at = now(), acknowledged_at = null";
    query(tx, sql, [subject.into(), finding.into()]).await.map(drop)
}

/// Reads the state of the restore check. Inserts the `restore_check` row if this is the service's first start.
pub(super) async fn load(db: &DatabaseConnection, consumer: &str) -> Result<State, Error> {
    let select = "
        select database_incarnation() as incarnation, restore_check_passed() as passed, checkpoint,
               (extract(epoch from read_since) * 1000)::bigint as read_since_ms,
               (select count(*) from restore_findings where acknowledged_at is null) as open_findings,
               exists (select from seaql_migrations where version like 'recovery%') as migrated
          from restore_check";
    // A database from an older release has no checkpoint (the stored offsets at which a check starts reading). Its
    // first check therefore starts at a timestamp: one hour before the last inbox entry was written. The hour allows
    // for consumer lag and clock skew.
    let create = "
        insert into restore_check (read_since)
        select max(processed_at) - interval '1 hour' from processed_outbox_ids where consumer = $1
            on conflict do nothing";
    loop {
        if let Some(row) = query(db, select, []).await?.pop() {
            if !row.try_get::<bool>("", "migrated")? {
                return Err(Error::PartialRestore);
            }
            let checkpoint: Option<serde_json::Value> = row.try_get("", "checkpoint")?;
            return Ok(State {
                incarnation: row.try_get("", "incarnation")?,
                passed: row.try_get("", "passed")?,
                checkpoint: checkpoint.map(serde_json::from_value).transpose()?,
                read_since_ms: row.try_get("", "read_since_ms")?,
                open_findings: row.try_get("", "open_findings")?,
            });
        }
        query(db, create, [consumer.into()]).await?;
    }
}

pub(super) async fn save_checkpoint(
    db: &DatabaseConnection,
    incarnation: &str,
    checkpoint: &Offsets,
) -> Result<(), Error> {
    let sql = "
        update restore_check set checkpoint = $2
         where incarnation = $1 and database_incarnation() = $1 and checkpoint is distinct from $2";
    query(db, sql, [incarnation.into(), serde_json::to_value(checkpoint)?.into()]).await?;
    Ok(())
}

/// Begins the transaction for one step of the restore check. It locks the `restore_check` row, so that only one replica
/// runs a step at a time. Returns [`Error::Superseded`] if `incarnation` has passed the check, or is no longer current.
pub(super) async fn begin_step(
    db: &DatabaseConnection,
    incarnation: &str,
) -> Result<DatabaseTransaction, Error> {
    let tx = database::session::begin_on_pool(db).await?;
    let sql = "
        select 1 from restore_check where database_incarnation() = $1 and incarnation is distinct from $1 for update";
    if query(&tx, sql, [incarnation.into()]).await?.is_empty() { Err(Error::Superseded) } else { Ok(tx) }
}

/// Marks the restore check as passed, so that [`Fence::begin`] allows transactions again.
pub(super) async fn pass(tx: &DatabaseTransaction, checkpoint: &Offsets) -> Result<(), Error> {
    let sql = "
        update restore_check
           set incarnation = database_incarnation(), checkpoint = $1, read_since = null, data_lost = false";
    query(tx, sql, [serde_json::to_value(checkpoint)?.into()]).await?;
    Ok(())
}

pub(super) async fn note_data_lost(tx: &DatabaseTransaction) -> Result<(), DbErr> {
    query(tx, "update restore_check set data_lost = true where not data_lost", []).await.map(drop)
}

pub(super) async fn data_lost(tx: &DatabaseTransaction) -> Result<bool, DbErr> {
    Ok(!query(tx, "select 1 from restore_check where data_lost", []).await?.is_empty())
}

/// Finds the `events` that were published from this outbox but no longer have an outbox row, and returns their ids.
/// Events that an earlier check has already restored are left out.
pub(super) async fn missing_from_outbox(
    tx: &DatabaseTransaction,
    events: &[Delivery],
) -> Result<BTreeSet<Uuid>, DbErr> {
    let sql = "
        select e.event_id
          from unnest($1::bigint[], $2::uuid[], $3::text[]) as e(id, event_id, source)
         where e.source = (select outbox_source_name())
           and not exists (select from outbox o where o.id = e.id and o.event_id = e.event_id)
           and not exists (select from recovered_events r where r.event_id = e.event_id)";
    let ids: Vec<i64> = events.iter().map(|event| event.envelope.outbox_id.0).collect();
    let event_ids: Vec<Uuid> = events.iter().map(|event| event.envelope.event_id.0).collect();
    let sources: Vec<String> = events.iter().map(|event| event.envelope.source.clone()).collect();
    let rows = query(tx, sql, [ids.into(), event_ids.into(), sources.into()]).await?;
    rows.iter().map(|row| row.try_get("", "event_id")).collect()
}

/// Records in `recovered_events` that a lost event was restored from Kafka. Also advances the outbox id sequence, so
/// that later events of the same aggregate get higher outbox ids.
pub(super) async fn record_adopted(
    tx: &DatabaseTransaction,
    Delivery { envelope, place, .. }: &Delivery,
) -> Result<(), DbErr> {
    // Writers can take ids between the `last_value` comparison and the `setval` call. The margin of 10,000 keeps
    // `setval` from moving the sequence backwards in that case.
    let sql = "
        with recorded as (
            insert into recovered_events (outbox_id, event_id, source, aggregate_id, topic, event_type)
            values ($1, $2, $3, $4, $5, $6))
        select setval('outbox_id_seq', $1 + 10000) from outbox_id_seq where last_value <= $1";
    let values = [
        envelope.outbox_id.0.into(),
        envelope.event_id.0.into(),
        envelope.source.as_str().into(),
        envelope.aggregate_id.as_str().into(),
        place.topic.as_str().into(),
        envelope.event_type.as_str().into(),
    ];
    query(tx, sql, values).await?;
    note_data_lost(tx).await
}

/// Whether an operator has redriven or discarded the dead letter of the record at `origin`.
pub(super) async fn is_decided(tx: &DatabaseTransaction, origin: &Place) -> Result<bool, DbErr> {
    let sql = "select 1 from dead_letter_decisions where origin = $1";
    Ok(!query(tx, sql, [origin.to_string().into()]).await?.is_empty())
}

/// Runs one statement with a client-side timeout, so that it cannot hang if the server becomes unreachable.
async fn query<const N: usize>(
    db: &impl ConnectionTrait,
    sql: &str,
    values: [Value; N],
) -> Result<Vec<QueryResult>, DbErr> {
    database::with_timeout(db.query_all_raw(statement(sql, values))).await
}
