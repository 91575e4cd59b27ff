//! Makes each key of a compacted topic end on its newest event, after this replica may have sent an old one.
//!
//! A publisher that has lost its claim still sends its batch, possibly after another replica has sent newer events. The
//! rows of such a batch are **suspects**. For each suspect's key, this module republishes the newest row. That row is
//! then a suspect itself, because a newer event can overtake it.
//!
//! Suspects exist only in memory, so a relay must [`finish`] their repair before it stops.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use database::Decider;
use outbox::{
    PendingRow,
    admin::{RowTopics, Selection, newest_of_keys, store_repair, topics_of},
};
use runtime::UnsavedWork;
use tokio::time::{sleep, timeout};

use crate::{
    Delivery, Error, Setup, TurnError,
    routing::distinct,
    suspects::{SuspectRows, Suspects},
};

const MAX_SUSPECTS: usize = 100_000;
/// After this many rounds, an unfinished repair logs a warning, and starts again together with any newer suspects.
const MAX_ROUNDS: usize = 100;
/// Long enough for a healthy publisher to send and mark a row.
const SETTLE_WAIT: Duration = Duration::from_secs(1);
/// The time limit of [`finish`]. It leaves room for a batch within a publisher's default `drain_grace_ms`.
const FINISH_TIMEOUT: Duration = Duration::from_secs(8);
/// The part of [`FINISH_TIMEOUT`] in which Kafka can show that a topic needs no repair.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_WAIT: Duration = Duration::from_millis(200);
const DECIDER: Decider<'static> = Decider {
    who: "publisher",
    why: "an old event may have followed the newest event of its key on a compacted topic",
};

/// A batch on its way to Kafka, or a repair in progress. Unless it is confirmed, its rows become suspects when it is
/// dropped.
pub(crate) struct Unconfirmed {
    ids: Vec<i64>,
    /// With these, a relay whose database is down can still find that it has nothing to repair.
    topics: BTreeSet<String>,
    unsaved: Option<UnsavedWork>,
    suspects: Suspects,
}

impl Unconfirmed {
    pub(crate) fn new(setup: &Setup, rows: &[PendingRow<'_>]) -> Self {
        // Kafka fences an exactly-once publisher, and connector mode has no rows of the newest events.
        let repairs_keys = setup.connector.is_none() && setup.source.delivery == Delivery::AtLeastOnce;
        let rows = if repairs_keys { rows } else { &[] };
        let topics = distinct(rows.iter().map(|row| row.topic));
        Self {
            ids: rows.iter().map(|row| row.id).collect(),
            topics: topics.into_iter().map(str::to_owned).collect(),
            unsaved: (!rows.is_empty()).then(UnsavedWork::register),
            suspects: setup.suspects.clone(),
        }
    }

    /// Takes all suspects for a repair. They return if the repair is cancelled.
    fn take_suspects(setup: &Setup) -> Self {
        let SuspectRows { ids, topics, unsaved } = setup.suspects.send_replace(SuspectRows::default());
        Self { ids: Vec::from_iter(ids), topics, unsaved, suspects: setup.suspects.clone() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Call this once the batch is known to have ended while this replica still held its lock, or needs no more repair.
    pub(crate) fn confirm(&mut self) {
        self.ids.clear();
        self.unsaved = None;
    }
}

impl Drop for Unconfirmed {
    fn drop(&mut self) {
        if !self.ids.is_empty() && self.suspects.borrow().ids.len() < MAX_SUSPECTS {
            self.suspects.send_modify(|suspects| {
                suspects.ids.extend(&self.ids);
                suspects.topics.append(&mut self.topics);
                suspects.unsaved = self.unsaved.take();
            });
        }
    }
}

/// Repairs the suspects' keys while the relay runs. It is safe to cancel.
pub(crate) async fn repair(setup: &Setup) -> Infallible {
    let source = &setup.source.name;
    let mut changes = setup.suspects.subscribe();
    loop {
        let _never_closed = changes.wait_for(|suspects| !suspects.ids.is_empty()).await.is_ok();
        let mut suspects = Unconfirmed::take_suspects(setup);
        for _ in 0..MAX_ROUNDS {
            sleep(SETTLE_WAIT).await;
            match Box::pin(repair_once(setup, &suspects.ids)).await {
                Ok(remaining) => suspects.ids = remaining,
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

/// Stores or completes the repair, after this replica has sent its last batch. Returns whether that may have made rows
/// pending.
pub(crate) async fn finish(setup: &Setup) -> Result<bool, Error> {
    let source = &setup.source.name;
    let mut suspects = Unconfirmed::take_suspects(setup);
    if suspects.is_empty() {
        return Ok(false);
    }

    let attempts = async {
        let compacted = possibly_compacted(setup, &suspects.topics).await;
        if compacted.is_empty() {
            return false;
        }
        tracing::warn!(source, "repairing keys before stopping, because {}", DECIDER.why);
        while !suspects.is_empty() {
            match finish_once(setup, &suspects.ids, &compacted).await {
                Ok(remaining) => suspects.ids = remaining,
                Err(error) => {
                    tracing::debug!(source, error = telemetry::chain(&error), "failed to store the repair");
                    sleep(RETRY_WAIT).await;
                }
            }
        }
        true
    };
    let finished = timeout(FINISH_TIMEOUT, attempts).await;
    suspects.confirm();
    finished.map_err(|_| Error::LateCopies(source.clone()))
}

/// Returns the topics that are compacted, or whose policy is unknown. A needless repair only causes duplicates.
async fn possibly_compacted(setup: &Setup, topics: &BTreeSet<String>) -> Vec<String> {
    let mut remaining = Vec::from_iter(topics.iter().cloned());
    let look_up = async {
        for topic in topics {
            if let Ok(false) = messaging::admin::is_compacted(&setup.kafka, topic, LOOKUP_TIMEOUT).await {
                remaining.retain(|other| other != topic);
            }
        }
    };
    let _kafka_may_be_down = timeout(LOOKUP_TIMEOUT, look_up).await;
    remaining
}

/// Returns the suspects for the next round. Some remain only if another replica is the CDC leader, whose stream can
/// overtake a republished row.
async fn finish_once(setup: &Setup, suspects: &[i64], compacted: &[String]) -> Result<Vec<i64>, TurnError> {
    let store = setup
        .with_maintenance_client(async |client| store_repair(client, suspects, compacted, DECIDER).await);
    if store.await? { Ok(Vec::new()) } else { repair_once(setup, suspects).await }
}

/// Returns the suspects for the next round.
async fn repair_once(setup: &Setup, suspects: &[i64]) -> Result<Vec<i64>, TurnError> {
    let RowTopics { topics, highest_id } =
        setup.with_maintenance_client(async |client| topics_of(client, suspects).await).await?;
    let mut compacted = Vec::new();
    for topic in topics {
        match messaging::admin::is_compacted(&setup.kafka, &topic, setup.options.connect_timeout()).await {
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
    let republish = setup.with_maintenance_client(async |client| {
        let mut keys = newest_of_keys(client, suspects, &compacted).await?;
        keys.retain(|newest| {
            newest.id <= highest_id && !(newest.is_published && newest.id == newest.first_id)
        });
        let ids: Vec<i64> =
            keys.iter().filter(|newest| newest.is_published).map(|newest| newest.id).collect();
        if !ids.is_empty() {
            let source = &setup.source.name;
            tracing::warn!(source, rows = ids.len(), "republishing, because {}", DECIDER.why);
            let selection = Selection { ids: Some(ids), ..Selection::default() };
            outbox::admin::republish(client, &selection, DECIDER).await?;
        }
        Ok(keys)
    });
    let keys = republish.await?;
    Ok(keys.iter().map(|newest| if newest.is_published { newest.id } else { newest.first_id }).collect())
}
