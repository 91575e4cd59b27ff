//! The database's part of `brewctl outbox repartition`:
//!
//! 1. [`begin_cut`] pauses the outbox and removes its stamp, so the acks of a WAL stream's batch no longer count.
//! 2. [`wait_for_claims`] waits for the batches that hold shards. Every marked row is then below Kafka's end offsets.
//! 3. [`store_cut`] stores those offsets with the new count, and ends the pause. [`abandon_cut`] only ends the pause.

use std::time::Duration;

use database::Decider;
use tokio_postgres::{
    Client, Transaction,
    types::{Json, Type},
};
use uuid::Uuid;

use super::{StoredTopic, lock_all_shards, stamp::with_stamp, topics::sql_count};
use crate::{
    Error,
    admin::audit::{Subject, record_decision},
};

/// What a run of `repartition` was asked to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repartition {
    /// The topic's name.
    pub topic: String,
    /// The new partition count.
    pub partitions: usize,
}

impl Repartition {
    /// The arguments of `brewctl` that start this run.
    #[must_use]
    pub fn subcommand(&self) -> String {
        format!(
            "outbox repartition --topic {} --partitions {}",
            crate::shell_word(&self.topic),
            self.partitions
        )
    }
}

/// The pause that one call of [`begin_cut`] holds. A `pause`, a `resume` or a later call ends it.
#[derive(Debug)]
pub struct CutPause {
    run: Uuid,
    wanted: Repartition,
    /// False if an operator had paused the outbox, which then stays paused.
    pub resumes: bool,
}

/// Returns the `repartition` that holds the outbox's pause. It is either running or was killed.
pub async fn unfinished_repartition(client: &Client) -> Result<Option<Repartition>, Error> {
    let sql = with_stamp(
        "select repartition ->> 'topic' as topic, (repartition -> 'partitions')::int as partitions
           from outbox_control where (:stamp) is null",
    );
    let Some(row) = client.query_typed_opt(&sql, &[]).await? else { return Ok(None) };
    let partitions = row.try_get::<_, i32>("partitions")?.unsigned_abs() as usize;
    Ok(Some(Repartition { topic: row.try_get("topic")?, partitions }))
}

/// Pauses the outbox for `wanted`. Takes over the pause of an unfinished run.
pub async fn begin_cut(
    client: &mut Client,
    wanted: Repartition,
    decider: Decider<'_>,
) -> Result<CutPause, Error> {
    let run = Uuid::new_v4();
    let tx = database::session::begin(client).await?;
    let parameters = [
        (&run as _, Type::UUID),
        (&wanted.topic as _, Type::TEXT),
        (&sql_count(wanted.partitions)? as _, Type::INT4),
        (&decider.who as _, Type::TEXT),
        (&decider.why as _, Type::TEXT),
    ];
    let sql = with_stamp(include_str!("../../sql/kafka/begin_cut.sql"));
    let resumes = tx.query_typed_one(&sql, &parameters).await?.try_get("resumes")?;

    let detail = format!("to give {} {} partitions", wanted.topic, wanted.partitions);
    record_decision(&tx, "pause", Subject::Detail(&detail), decider).await?;
    tx.commit().await?;
    Ok(CutPause { run, wanted, resumes })
}

/// Waits until the claims that are running have ended.
///
/// # Errors
/// Returns [`Error::ClaimsRunning`] if one outlasts `limit`.
pub async fn wait_for_claims(client: &mut Client, limit: Duration) -> Result<(), Error> {
    let tx = database::session::begin(client).await?;
    lock_all_shards(&tx, limit).await?;
    Ok(tx.commit().await?)
}

/// Gives the topic the partition count of `pause`, clears its problem, and ends the pause. `before` is the layout that
/// the caller has read, and `cuts` replaces all its cuts.
///
/// # Errors
/// Returns [`Error::PauseEnded`] if publishers may have sent since [`begin_cut`], and [`Error::LayoutChanged`] if the
/// layout is no longer `before`. After an error, nothing has changed.
pub async fn store_cut(
    client: &mut Client,
    pause: &CutPause,
    before: &StoredTopic,
    cuts: &[Vec<i64>],
    decider: Decider<'_>,
) -> Result<(), Error> {
    let Repartition { topic, partitions } = &pause.wanted;
    let tx = database::session::begin(client).await?;
    if !end_pause(&tx, pause, 1).await? {
        return Err(Error::PauseEnded);
    }

    let store = "update outbox_topics set partitions = $4, cuts = $5, problem = null
                  where topic = $1 and topic_id is not distinct from $2 and partitions = $3";
    let parameters = [
        (topic as _, Type::TEXT),
        (&before.topic_id.map(Uuid::from_u128) as _, Type::UUID),
        (&sql_count(before.partitions)? as _, Type::INT4),
        (&sql_count(*partitions)? as _, Type::INT4),
        (&Json(cuts) as _, Type::JSONB),
    ];
    if tx.execute_typed(store, &parameters).await? == 0 {
        return Err(Error::LayoutChanged(topic.clone()));
    }

    let detail = format!("{topic} from {} to {partitions} partitions", before.partitions);
    record_decision(&tx, "repartition", Subject::Detail(&detail), decider).await?;
    Ok(tx.commit().await?)
}

/// Ends `pause` without a cut. Does nothing if it has ended already.
pub async fn abandon_cut(client: &mut Client, pause: &CutPause, decider: Decider<'_>) -> Result<(), Error> {
    let tx = database::session::begin(client).await?;
    if end_pause(&tx, pause, 0).await? {
        let detail = format!("{} keeps its partition count", pause.wanted.topic);
        let action = if pause.resumes { "resume" } else { "repartition" };
        record_decision(&tx, action, Subject::Detail(&detail), decider).await?;
    }
    Ok(tx.commit().await?)
}

/// Returns false if `pause` has ended already.
async fn end_pause(tx: &Transaction<'_>, pause: &CutPause, new_revisions: i64) -> Result<bool, Error> {
    let sql = with_stamp(include_str!("../../sql/kafka/end_cut.sql"));
    Ok(tx.execute_typed(&sql, &[(&pause.run, Type::UUID), (&new_revisions, Type::INT8)]).await? > 0)
}
