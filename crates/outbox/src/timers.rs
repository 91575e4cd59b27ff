//! Events that are scheduled for later (`docs/outbox/timers.md`). `schema.sql` has the functions for writers.

use std::time::{Duration, SystemTime};

use database::Decider;
use tokio_postgres::{Client, SimpleQueryMessage, error::SqlState, types::Type};

use crate::{Error, quote::quoted, shared::Sequence};

/// A timer is overdue if it is still waiting this long after its time. The alert `TimersAreOverdue` has the same limit.
const OVERDUE_AFTER: Duration = Duration::from_secs(60);

const OUTLOOK: &str = "
    select extract(epoch from now() - (select min(due_at) from outbox_timers))::float8 as lateness,
           extract(epoch from (select min(due_at) from outbox_timers where due_at > now()) - now())::float8 as next_in,
           'outbox_id_seq'::regclass::oid as sequence, pg_sequence_last_value('outbox_id_seq') as last_value";
/// This needs no privilege on the table.
const IS_UNUSED: &str = "select pg_relation_size('outbox_timers') = 0";

/// When an outbox's timers are due, by the database's clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct Outlook {
    /// For how long the earliest timer has been due, if it is.
    pub lateness: Option<Duration>,
    /// The time until the next timer that is not yet due.
    pub next_in: Option<Duration>,
    /// `outbox_schedule` advances this sequence.
    pub sequence: Sequence,
}

/// Reads two index entries.
pub async fn outlook(client: &Client) -> Result<Outlook, Error> {
    let result = client.query_typed_one(OUTLOOK, &[]).await;
    // A publisher needs no privilege on the timers until the first timer is scheduled.
    if result.as_ref().is_err_and(|error| error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE))
        && client.query_typed_one(IS_UNUSED, &[]).await?.try_get(0)?
    {
        return Ok(Outlook::default());
    }
    let row = result?;
    let duration = |seconds: Option<f64>| Duration::try_from_secs_f64(seconds?).ok();
    Ok(Outlook {
        lateness: duration(row.try_get("lateness")?),
        next_in: duration(row.try_get("next_in")?),
        sequence: Sequence { oid: row.try_get("sequence")?, last_value: row.try_get("last_value")? },
    })
}

/// Moves some due timers into the outbox, and returns whether it got further. Drop `client` after an error.
pub async fn fire(client: &Client) -> Result<bool, Error> {
    Ok(fire_after(client, "").await?)
}

/// Picks an aggregate whose timer is over a second late, although the outbox has not refused it. The choice is random,
/// so that an aggregate that stays locked does not hide the others.
pub async fn late_aggregate(client: &Client) -> Result<Option<String>, Error> {
    let sql = "
        select aggregate_id
          from (select aggregate_id from outbox_timers due
                 where due_at < now() - interval '1 second'
                   and not exists (select from outbox_timers
                                    where aggregate_id = due.aggregate_id and retry_at is not null offset 0)
                 order by due_at limit 1000) late
         group by aggregate_id order by random() limit 1";
    let rows = client.query_typed(sql, &[]).await?;
    Ok(rows.first().map(|row| row.try_get("aggregate_id")).transpose()?)
}

/// Waits up to five seconds for the lock of `aggregate`, and then does the same as [`fire`].
pub async fn fire_when_unlocked(client: &Client, aggregate: &str) -> Result<bool, Error> {
    // To avoid a deadlock with a writer, this holds no lock during the wait, and does not wait for the tables.
    let lock = format!(
        "set local lock_timeout = '5s';
         select pg_advisory_xact_lock(hashtextextended({}, 1));
         lock table only outbox, outbox_timers in row exclusive mode nowait;",
        quoted(aggregate)
    );

    match fire_after(client, &lock).await {
        Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {
            client.batch_execute("rollback").await?;
            Ok(false)
        }
        fired => Ok(fired?),
    }
}

async fn fire_after(client: &Client, prelude: &str) -> Result<bool, tokio_postgres::Error> {
    let script = include_str!("../sql/fire_timers.sql");
    let sql = format!("begin isolation level read committed;{prelude}{script}; commit");
    let replies = client.simple_query(&sql).await?;

    // The prelude's rows have other columns.
    Ok(replies.iter().any(|reply| match reply {
        SimpleQueryMessage::Row(row) => matches!(row.try_get("fired"), Ok(Some("true"))),
        _ => false,
    }))
}

/// A waiting timer.
#[expect(missing_docs, reason = "the fields are columns of outbox_timers")]
pub struct Timer {
    pub key: String,
    pub due_at: SystemTime,
    pub aggregate_id: String,
    pub topic: String,
    pub event_type: String,
    pub last_error: Option<String>,
    pub is_overdue: bool,
}

/// Lists the earliest timers. If `only` is not empty, it must equal a timer's key or aggregate.
pub async fn list(client: &Client, only: &str, limit: u16) -> Result<Vec<Timer>, Error> {
    // RFC 3339 has no earlier or later times.
    let sql = "
        select key, least(greatest(due_at, '1970-01-02'), '9999-12-30') as shown_at, aggregate_id, topic, last_error,
               coalesce(event_type, payload ->> 'type', 'unknown') as event_type,
               due_at < now() - make_interval(secs => $3) as is_overdue
          from outbox_timers where $1 in ('', key, aggregate_id) order by due_at limit $2";
    let overdue_after = OVERDUE_AFTER.as_secs_f64();
    let rows = client
        .query_typed(
            sql,
            &[(&only, Type::TEXT), (&i64::from(limit), Type::INT8), (&overdue_after, Type::FLOAT8)],
        )
        .await?;
    let mut timers = Vec::new();
    for row in rows {
        timers.push(Timer {
            key: row.try_get("key")?,
            due_at: row.try_get("shown_at")?,
            aggregate_id: row.try_get("aggregate_id")?,
            topic: row.try_get("topic")?,
            event_type: row.try_get("event_type")?,
            last_error: row.try_get("last_error")?,
            is_overdue: row.try_get("is_overdue")?,
        });
    }
    Ok(timers)
}

/// Cancels a timer, and records that. Returns false if no timer with this key is waiting.
pub async fn cancel(client: &mut Client, key: &str, decider: Decider<'_>) -> Result<bool, Error> {
    let sql = "
        insert into outbox_decisions (action, aggregate_id, detail, by_whom, why)
        select 'cancel-timer', (select aggregate_id from outbox_timers where key = $1), $1, $2, $3
          from outbox_cancel_in(outbox_schema(), $1) is_cancelled where is_cancelled";
    let tx = database::session::begin(client).await?;
    tx.batch_execute("set local lock_timeout = '10s'; set local synchronous_commit = on").await?;
    let is_cancelled = tx.execute(sql, &[&key, &decider.who, &decider.why]).await? > 0;
    tx.commit().await?;
    Ok(is_cancelled)
}
