//! Retries and skips a receiver's waiting events.

use std::collections::{BTreeMap, BTreeSet};

use database::Decider;
use inbox::{Parameters, Session, waiting};
use messaging::{KafkaOptions, group::Group};
use tokio_postgres::{error::SqlState, types::Type};
use uuid::Uuid;

use super::open_migrated;
use crate::{
    Database, Error, Result,
    actions::{Action, Kind, Outcome, Target, target::outcome},
};

/// The maximum number of rows in one transaction. The receiver may have to wait for their locks.
const CHUNK_ROWS: usize = 500;

/// A null parameter does not restrict the selection. $4 includes the events that have not failed.
const SELECT: &str = "
    select consumer, array_agg(id order by id) as ids from inbox_waiting
     where ($1 is null or consumer = $1) and ($2 is null or id = any ($2)) and ($3 is null or aggregate_id = any ($3))
       and ($4 or failure is not null)
     group by consumer";

const READ: &str = "
    select id, event_id, coalesce(aggregate_id, 'a null key') as key from inbox_waiting
     where id = any ($2) and (consumer = $1) is true";

const STORE_IDS: &str = "
    insert into processed_outbox_ids (outbox_id, source, event_id, consumer)
    select 0, '', event_id, $1 from unnest($2) event_id order by event_id
        on conflict do nothing
    returning event_id";

const REQUESTED_TOPICS: &str = "
    select distinct topic from inbox_waiting where (consumer, priority) = ($1, 0) and next_attempt_at is not null";

/// Selects waiting events. With neither ids nor keys, it selects every failed event.
#[derive(Clone, Copy, Default)]
pub struct WaitingSelection<'a> {
    /// Only this consumer's events.
    pub consumer: Option<&'a str>,
    /// These rows. Only a skip by id applies to an event that has not failed.
    pub ids: Option<&'a [i64]>,
    /// The failed events of these keys.
    pub keys: Option<&'a [String]>,
}

struct WaitingEvent {
    row: i64,
    id: Option<Uuid>,
    key: String,
}

/// Skips the selected events if `action` is a discard, and retries them otherwise. Both resolve their dead letters.
pub async fn decide_waiting(
    database: &Database,
    selection: WaitingSelection<'_>,
    action: Action,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Vec<Outcome>> {
    let WaitingSelection { consumer, ids, keys } = selection;
    let mut client = open_migrated(database).await?;

    // The rows are selected once, so that a successor which fails meanwhile is not skipped too.
    let includes_queued = action == Action::Discard && ids.is_some();
    let values: &Parameters<'_> = &[
        (&consumer, Type::TEXT),
        (&ids, Type::INT8_ARRAY),
        (&keys, Type::TEXT_ARRAY),
        (&includes_queued, Type::BOOL),
    ];
    let selected = client.query_typed(SELECT, values).await?;

    let mut effects = BTreeMap::new();
    for id in ids.unwrap_or_default() {
        effects.insert(
            *id,
            Err("No parked or retrying event has this id. `brewctl inbox status` lists the ids."),
        );
    }
    for group in selected {
        let consumer: &str = group.try_get("consumer")?;
        let rows: Vec<i64> = group.try_get("ids")?;
        for chunk in rows.chunks(CHUNK_ROWS) {
            let tx = database::session::begin(&mut client).await?;
            let decided =
                decide_chunk(Session::new(tx.client(), consumer), chunk, action, decider, dry_run).await?;
            tx.commit().await?;
            effects.extend(decided.into_iter().map(|(row, effect)| (row, Ok(effect))));
        }
    }

    let target = |row: i64| Target::new(Kind::WaitingEvent, &database.name, row);
    Ok(effects.into_iter().map(|(row, effect)| outcome(target(row), effect)).collect())
}

/// Returns the topics in which an operator's retry waits, but which no running receiver reads.
pub async fn unserved_topics(
    database: &Database,
    kafka: &KafkaOptions,
    consumer: &str,
) -> Result<Vec<String>> {
    let Some(served) = Group::new(kafka, consumer)?.assigned_topics(consumer).await? else {
        return Ok(Vec::new());
    };

    let client = database.open().await?;
    let mut topics = Vec::new();
    for row in Session::new(&client, consumer).query(REQUESTED_TOPICS, &[]).await? {
        topics.push(row.try_get("topic")?);
    }
    topics.retain(|topic| !served.contains(topic));
    Ok(topics)
}

/// Returns the effect on each of `rows` that still exists.
async fn decide_chunk(
    session: Session<'_>,
    rows: &[i64],
    action: Action,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<BTreeMap<i64, String>> {
    let mut events = Vec::new();
    for row in session.query(READ, &[(&rows, Type::INT8_ARRAY)]).await? {
        events.push(WaitingEvent {
            row: row.try_get("id")?,
            id: row.try_get("event_id")?,
            key: row.try_get("key")?,
        });
    }

    let mut settled = Vec::new();
    match action {
        _ if dry_run => {}
        Action::Discard => {
            let ids: Vec<Uuid> = events.iter().filter_map(|event| event.id).collect();
            let stored = store_ids(session, &ids).await?;
            settled.extend(events.extract_if(.., |event| event.id.is_some_and(|id| !stored.contains(&id))));

            let skipped: Vec<i64> = events.iter().map(|event| event.row).collect();
            record(session, &skipped, "skip", decider).await?;
            waiting::delete(session, rows).await?;
        }
        _ => {
            waiting::wake(session, rows).await?;
            record(session, rows, "retry", decider).await?;
            waiting::reconcile(session, rows).await?;
        }
    }

    let mut effects = BTreeMap::new();
    for WaitingEvent { row, key, .. } in events {
        effects.insert(row, effect(session.consumer, &key, action));
    }
    for WaitingEvent { row, key, .. } in settled {
        effects
            .insert(row, format!("The event of {key} was already applied or skipped, and no longer waits."));
    }
    Ok(effects)
}

/// Describes the effect of a retry or a skip on an event of `key`.
pub(crate) fn effect(consumer: &str, key: &str, action: Action) -> String {
    match action {
        Action::Discard => {
            format!("{consumer} never applies this event of {key}. Later events go ahead without it.")
        }
        _ => format!("{consumer} tries the event of {key} again. Later events follow once it is applied."),
    }
}

/// Adds the ids of skipped events to the inbox, and returns the newly inserted ids.
///
/// Call it before the transaction locks a waiting event or a hold. A hanging handler may have inserted one of the ids,
/// and the receiver must not wait for that handler too.
pub(crate) async fn store_ids(session: Session<'_>, ids: &[Uuid]) -> Result<BTreeSet<Uuid>> {
    session.client.batch_execute("set local lock_timeout = '3s'").await?;

    match session.query(STORE_IDS, &[(&ids, Type::UUID_ARRAY)]).await {
        Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => Err(Error::Unfinished(
            "a handler's open transaction holds the id of a selected event, and may still apply it; pause the \
             consumer, end that transaction, and try again"
                .to_owned(),
        )),
        rows => rows?.iter().map(|row| Ok(row.try_get("event_id")?)).collect(),
    }
}

async fn record(session: Session<'_>, rows: &[i64], action: &str, decider: Decider<'_>) -> Result<()> {
    let Decider { who, why } = decider;
    let values: &Parameters<'_> =
        &[(&rows, Type::INT8_ARRAY), (&action, Type::TEXT), (&who, Type::TEXT), (&why, Type::TEXT)];
    session.query(include_str!("record_decisions.sql"), values).await?;
    Ok(())
}
