//! Makes each key of a compacted topic end on its newest event, after this replica may have sent an old one.
//!
//! A publisher that has lost its claim still sends its batch, possibly after another replica has sent newer events. The
//! rows of such a batch are **suspects**. For each suspect's key, this module republishes the newest row. That row is
//! then a suspect itself, because a newer event can overtake it.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use outbox::{
    Decider, PendingRow, Selection,
    internal::{RowTopics, newest_of_keys, topics_of},
};
use tokio::{sync::watch, time::sleep};

use crate::{Config, TurnError};

const MAX_SUSPECTS: usize = 100_000;
const MAX_ROUNDS: usize = 100;
/// Long enough for a healthy publisher to send and mark a row.
const SETTLE_WAIT: Duration = Duration::from_secs(1);

pub(crate) type Suspects = watch::Sender<BTreeSet<i64>>;

/// A batch on its way to Kafka. Unless it is confirmed, its rows become suspects when it is dropped.
pub(crate) struct Unconfirmed {
    ids: Vec<i64>,
    suspects: Suspects,
}

impl Unconfirmed {
    pub(crate) fn new(setup: &Config, rows: &[PendingRow<'_>]) -> Self {
        Self { ids: rows.iter().map(|row| row.id).collect(), suspects: setup.suspects.clone() }
    }

    /// Call this once the batch is known to have ended while this replica still held its lock.
    pub(crate) fn confirm(&mut self) {
        self.ids.clear();
    }
}

impl Drop for Unconfirmed {
    fn drop(&mut self) {
        if !self.ids.is_empty() && self.suspects.borrow().len() < MAX_SUSPECTS {
            self.suspects.send_modify(|suspects| suspects.extend(&self.ids));
        }
    }
}

pub(crate) async fn repair(setup: &Config) -> Infallible {
    let source = &setup.source.name;
    let mut changes = setup.suspects.subscribe();
    loop {
        let _never_closed = changes.wait_for(|suspects| !suspects.is_empty()).await.is_ok();
        let mut suspects = Vec::from_iter(setup.suspects.send_replace(BTreeSet::new()));
        for _ in 0..MAX_ROUNDS {
            sleep(SETTLE_WAIT).await;
            match Box::pin(repair_once(setup, &suspects)).await {
                Ok(remaining) => suspects = remaining,
                Err(error) => {
                    tracing::debug!(source, error = telemetry::chain(&error), "failed to check old events")
                }
            }
            if suspects.is_empty() {
                break;
            }
        }
        if !suspects.is_empty() {
            tracing::warn!(
                source,
                "a key of a compacted topic may end on an old event: run `brewctl outbox verify`"
            );
        }
    }
}

/// Returns the suspects for the next round.
async fn repair_once(setup: &Config, suspects: &[i64]) -> Result<Vec<i64>, TurnError> {
    let session = setup.options.direct_session(&setup.source);
    let borrowed = setup.database.maintenance.client(&session).await?;
    let RowTopics { topics, highest_id } = topics_of(&borrowed.client, suspects).await?;
    borrowed.give_back();
    let mut compacted = Vec::new();
    for topic in topics {
        match messaging::is_compacted(&setup.target.kafka, &topic, setup.options.connect_timeout()).await {
            Ok(false) => {}
            // The login may lack DescribeConfigs. A needless repair only causes duplicates.
            Ok(true) | Err(messaging::Error::Configuration { .. }) => compacted.push(topic),
            Err(error) => return Err(error.into()),
        }
    }
    if compacted.is_empty() {
        return Ok(Vec::new());
    }

    // A row above `highest_id` is sent after the suspects, so a busy key repairs itself during this wait.
    sleep(SETTLE_WAIT).await;
    let mut borrowed = setup.database.maintenance.client(&session).await?;
    let mut keys = newest_of_keys(&borrowed.client, suspects, &compacted).await?;
    keys.retain(|newest| newest.id <= highest_id && !(newest.is_published && newest.id == newest.first_id));
    let ids: Vec<i64> = keys.iter().filter(|newest| newest.is_published).map(|newest| newest.id).collect();
    if !ids.is_empty() {
        let why = "an old event may have followed the newest event of its key on a compacted topic";
        tracing::warn!(source = setup.source.name, rows = ids.len(), "republishing, because {why}");
        let mut selection = Selection::default();
        selection.ids = Some(ids);
        outbox::republish(&mut borrowed.client, &selection, Decider { who: "publisher", why }, false).await?;
    }
    borrowed.give_back();
    Ok(keys.iter().map(|newest| if newest.is_published { newest.id } else { newest.first_id }).collect())
}
