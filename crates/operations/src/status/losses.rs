//! Notices that an unwatched consumer's inbox has lost events which its group has passed, as after a restore.
//!
//! A restore takes the newest events, so the records around the previous check's offsets are compared. While some are
//! missing, the comparison stays there. After a restart, a failover or a restore, it skips no record until it has
//! caught up. `brewctl inbox verify` compares all records.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use inbox::{INCARNATION, Session};
use messaging::{KafkaOptions, Offsets, group::Group};
use tokio_postgres::Client;

use super::group::{Consumer, Coverage};
use crate::{
    Database, Result,
    dead_letters::Subscription,
    timestamp::unix_ms_ago,
    verify::{Comparison, Matching, compare_inbox, inbox::after_oldest_id},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(20);
/// The numbers of records to compare in each partition, before and after the previous check's offset.
const RECORDS_BEFORE: i64 = 200;
const RECORDS_AFTER: i64 = 2000;
/// The inbox may have pruned the ids of older records.
const MAX_AGE: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Default)]
pub(super) struct Losses {
    checked_at: Option<Instant>,
    previous_offsets: Option<Offsets>,
    incarnation: String,
    /// The group's offsets when the incarnation last changed. Any record before them may be lost.
    suspect_until: Offsets,
    /// Only these types can be missing, because a consumer may skip other types without storing their ids.
    applied_types: BTreeSet<String>,
    /// The earliest applied offset of each topic's partitions. An emptied inbox must not look like a late start.
    first_applied: BTreeMap<String, BTreeMap<i32, i64>>,
}

/// The records that one check compares.
struct Sample {
    /// The first records that are younger than [`MAX_AGE`].
    oldest: Offsets,
    from: Offsets,
    to: Offsets,
}

impl Losses {
    pub(super) async fn check(
        &mut self,
        consumer: &mut Consumer,
        inbox: &Database,
        group: &Group,
        kafka: &KafkaOptions,
    ) -> Result<()> {
        if self.checked_at.is_some_and(|at| at.elapsed() < CHECK_INTERVAL) {
            return Ok(());
        }
        consumer.set_uncompared("the comparison with its inbox has failed, or is catching up");
        // A consumer that stores its offsets in its database replays lost events by itself.
        if group.is_tracked(&consumer.topics).await? {
            consumer.coverage = Coverage::Complete;
            self.checked_at = Some(Instant::now());
            return Ok(());
        }
        let client = inbox.open().await?;
        client.batch_execute("begin; set local lock_timeout = '1s'").await?;
        let incarnation: String = client.query_typed_one(&INCARNATION, &[]).await?.try_get(0)?;
        let committed = group.committed(&consumer.topics).await?.offsets;
        if incarnation != self.incarnation {
            self.incarnation = incarnation;
            self.suspect_until = committed.clone();
        }
        let previous = committed.zip(self.previous_offsets.as_ref().unwrap_or(&committed), i64::min);
        let oldest = group.at_time(&consumer.topics, unix_ms_ago(MAX_AGE)).await?;
        let sample = Sample {
            from: previous.zip(&oldest, |previous, oldest| oldest.max(previous - RECORDS_BEFORE)),
            to: committed.zip(&previous, |end, previous| end.min(previous + RECORDS_AFTER)),
            oldest,
        };
        let mut missing = 0;
        let mut lacks_ids = false;
        for topic in consumer.topics.clone() {
            let subscription = Subscription::new(inbox, &topic, &consumer.name);
            let found = self.compare(&client, kafka, group, &subscription, &sample).await?;
            lacks_ids |= found.lacks_ids();
            missing +=
                found.missing.values().filter(|one| self.applied_types.contains(&one.event_type)).count();
        }
        client.batch_execute("commit").await?;
        consumer.missing = missing;

        let limits =
            sample.to.zip(&self.suspect_until, |to, suspect| if to < suspect { to } else { i64::MAX });
        self.previous_offsets = Some(if missing > 0 { previous } else { committed.zip(&limits, i64::min) });
        let is_catching_up = missing == 0 && limits.iter().any(|(_, _, limit)| limit < i64::MAX);
        if !is_catching_up {
            consumer.coverage =
                if consumer.statuses.is_empty() { Coverage::Sampled } else { Coverage::Complete };
            if lacks_ids {
                consumer.set_uncompared("its records have no known id header");
            }
            self.checked_at = Some(Instant::now());
        }
        Ok(())
    }

    /// Compares one topic's sample with the inbox.
    async fn compare(
        &mut self,
        client: &Client,
        kafka: &KafkaOptions,
        group: &Group,
        subscription: &Subscription,
        Sample { oldest, from, to }: &Sample,
    ) -> Result<Comparison> {
        let mut found = compare_inbox(client, kafka, subscription, &Matching::default(), from, to).await?;
        let topic = &subscription.topic;
        self.learn(topic, &found);
        if found.missing.is_empty() {
            return Ok(found);
        }

        // After a large loss, only older records show which types the consumer applies, and where it has begun.
        let to = from.zip(oldest, |end, oldest| end.min(oldest.saturating_add(RECORDS_BEFORE)));
        let older = compare_inbox(client, kafka, subscription, &Matching::default(), oldest, &to).await?;
        let session = Session::new(client, &subscription.consumer);
        let first_id = after_oldest_id(session, group, std::slice::from_ref(topic)).await?;
        found.forget_before_start(self.learn(topic, &older), &first_id);
        Ok(found)
    }

    /// Returns the earliest applied offsets of `topic`.
    fn learn(&mut self, topic: &str, found: &Comparison) -> &BTreeMap<i32, i64> {
        self.applied_types.extend(found.applied_types.iter().cloned());

        let first_applied = self.first_applied.entry(topic.to_owned()).or_default();
        for (&partition, &offset) in &found.first_applied {
            first_applied.entry(partition).and_modify(|first| *first = offset.min(*first)).or_insert(offset);
        }
        first_applied
    }
}
