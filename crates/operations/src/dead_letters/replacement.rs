//! Forgets the decisions about a dead letter topic that was replaced, as in a move to another cluster.
//!
//! A decision names a position, and the new topic uses the same positions again. An old decision would therefore hide a
//! new dead letter, or its expiry. `dead_letter_decisions` is an audit trail, so its rows stay. A row with the
//! partition -1 is a **boundary** instead, and the topic's earlier rows no longer count.

use database::Decider;
use inbox::{Parameters, Session};
use tokio_postgres::types::Type;

use super::Queue;
use crate::{Result, consumers::control::audit, ranges};

const ADD_BOUNDARY: &str = "
    insert into dead_letter_decisions (action, topic, partition, record_offset, origin, by_whom, why)
    values ('release', $1, -1, -1, '', $2, $3)";

const FORGET_POSITIONS: &str = "
    update inbox_waiting set dead_letter_partition = null, dead_letter_offset = null, dead_letter_origin = null
     where (consumer, topic) = ($1, $2) and dead_letter_offset is not null";

/// Lets `sql` read the table `decisions`, which has the decisions that count for the dead letter topic $1.
pub(super) fn with_decisions(sql: &str) -> String {
    format!(
        "with decisions as (
             select partition, record_offset, origin from dead_letter_decisions
              where topic = $1 and id > all (select id from dead_letter_decisions where topic = $1 and partition = -1))
         {sql}"
    )
}

/// Forgets the decisions about the topic of `queue`. Returns false, and changes nothing, if that topic has ever had a
/// record. Only an unused topic proves that every decision is about another one.
pub async fn forget_decisions(queue: &mut Queue, decider: Decider<'_>, dry_run: bool) -> Result<bool> {
    let ends = ranges::retained(&queue.kafka, &queue.topic).await?.end;
    let is_unused = ends.iter().all(|(.., end)| end == 0);
    if !is_unused || dry_run {
        return Ok(is_unused);
    }

    let tx = database::session::begin(&mut queue.client).await?;
    let session = Session::new(tx.client(), &queue.consumer);
    let values: &Parameters<'_> =
        &[(&queue.topic, Type::TEXT), (&decider.who, Type::TEXT), (&decider.why, Type::TEXT)];
    tx.query_typed(ADD_BOUNDARY, values).await?;
    if queue.is_receiver {
        session.query(FORGET_POSITIONS, &[(&queue.event_topic, Type::TEXT)]).await?;
    }

    audit(session, "forget", &queue.topic, decider).await?;
    tx.commit().await?;
    Ok(true)
}
