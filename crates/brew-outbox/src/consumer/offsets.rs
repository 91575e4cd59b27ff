//! Stores the consumer's offsets in its database as well as in Kafka, so that the consumer can detect a database
//! restore or a recreated topic. The protocol is explained in `messaging/src/consumer/tracking.rs`.

use std::{collections::BTreeMap, sync::Arc};

use events::Place;
use inbox::{
    gaps::{count_gaps, record_gap},
    holds::make_holds_old,
    offsets::{StoredOffset, advance_offsets, read_offsets, store_topic_id},
    stamps::{Stamp, has_stamps, store_stamps},
};
use messaging::{
    Offsets,
    consumer::{Progress, Stamps, Step, StoredOffsets},
    processing::report_gaps,
};
use sea_orm::{DatabaseTransaction, DbErr};

use super::{Consumer, failure::Failure};

impl Consumer {
    /// Stores each partition's new offset from `steps`. If the database has lost transactions or a topic was
    /// recreated, this returns the offsets from which to read again, and the caller must roll back `tx`.
    pub(super) async fn take_steps(
        &self,
        tx: &DatabaseTransaction,
        steps: &[Step],
    ) -> Result<Option<Offsets>, DbErr> {
        let group = &self.options.group;
        // A consumer without rewinds returns to its held offsets too, because its caller may leave records to it there.
        if !has_stamps(tx, self.name, group, &select_stamps(steps, |stamps| stamps.expected)).await? {
            let held = steps.iter().filter(|step| step.stamps.expected.is_some());
            return Ok(Some(held.map(|step| (step.topic.as_str(), step.partition, step.from)).collect()));
        }

        if !self.has_predecessors(tx, steps).await? {
            return Ok(Some(Offsets::default()));
        }

        for step in steps {
            let Some(gap) = &step.gap else { continue };
            let first = Place { topic: step.topic.clone(), partition: step.partition, offset: gap.start };
            record_gap(tx, self.name, group, &first, gap.end).await?;
        }

        let advances = |start: fn(&Step) -> i64| {
            let place = |step: &Step| Place {
                topic: step.topic.clone(),
                partition: step.partition,
                offset: start(step),
            };
            steps.iter().map(|step| (place(step), step.to)).collect()
        };
        let stored = advance_offsets(tx, self.name, group, advances(|step| step.from)).await?;
        if stored.iter().any(|stored| stored.must_stop) {
            self.leave.cancel();
            return Err(DbErr::Custom("a replay or a rename stops this consumer".to_owned()));
        }

        let mut behind = Vec::new();
        let mut must_overwrite = false;
        for (step, stored) in steps.iter().zip(&stored) {
            let offset = stored.offset_in(step.topic_id);
            if offset >= step.from {
                continue;
            }
            if self.rewinds || stored.is_at_new_start(step.topic_id) {
                behind.push((step.topic.as_str(), step.partition, offset));
            } else {
                must_overwrite = true;
            }
        }
        if !behind.is_empty() {
            return Ok(Some(Offsets::from_iter(behind)));
        }

        let has_recreated_topic = self.store_topic_ids(tx, steps, &stored).await?;
        if must_overwrite || has_recreated_topic {
            advance_offsets(tx, self.name, group, advances(|_| 0)).await?;
        }

        store_stamps(tx, self.name, group, &select_stamps(steps, |stamps| stamps.new)).await?;
        Ok(None)
    }

    /// Whether the database still has the predecessors of the moved keys. A restore may have removed them.
    async fn has_predecessors(&self, tx: &DatabaseTransaction, steps: &[Step]) -> Result<bool, DbErr> {
        for step in steps.iter().filter(|step| !step.predecessors.is_empty()) {
            let stored = read_offsets(tx, self.name, &self.options.group, &step.topic, step.topic_id).await?;
            if step.predecessors.iter().any(|(partition, end)| stored.get(partition) < Some(end)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn stored_offsets(&self) -> StoredOffsets {
        let consumer = self.clone();
        Arc::new(move |topic, topic_id| {
            let Self { db, name, options, .. } = consumer.clone();
            Box::pin(async move {
                let read = database::with_timeout(read_offsets(&db, name, &options.group, &topic, topic_id));
                read.await.map_err(|error| Failure::from(error).error)
            })
        })
    }

    /// Stores the topic ids that the rows in `stored` lack. Returns true if that has reset a recreated topic's offsets.
    async fn store_topic_ids(
        &self,
        tx: &DatabaseTransaction,
        steps: &[Step],
        stored: &[StoredOffset],
    ) -> Result<bool, DbErr> {
        let mut lacking = BTreeMap::<(&str, u128), Vec<i32>>::new();
        for (step, stored) in steps.iter().zip(stored) {
            if let Some(id) = step.topic_id.filter(|id| stored.lacks(*id)) {
                lacking.entry((step.topic.as_str(), id)).or_default().push(step.partition);
            }
        }

        let mut has_recreated_topic = false;
        for ((topic, id), partitions) in lacking {
            let is_recreated =
                store_topic_id(tx, self.name, &self.options.group, topic, id, partitions).await?;
            if is_recreated && self.options.dead_letter_aggregates_wait {
                make_holds_old(tx, self.name, topic).await?;
            }
            has_recreated_topic |= is_recreated;
        }
        Ok(has_recreated_topic)
    }

    pub(super) async fn take_steps_alone(&self, steps: &[Step]) -> Result<Progress, DbErr> {
        let tx = database::session::begin_on_pool(&self.db).await?;
        match self.take_steps(&tx, steps).await? {
            Some(offsets) => Ok(Progress::Behind(offsets)),
            None => {
                let gaps = count_gaps(&tx, self.name).await?;
                tx.commit().await?;
                report_gaps(self.name, gaps);
                Ok(Progress::Applied(Vec::new()))
            }
        }
    }
}

fn select_stamps(steps: &[Step], select: fn(Stamps) -> Option<i64>) -> Vec<Stamp<'_>> {
    let stamps = steps.iter().filter_map(|step| {
        Some(Stamp { topic: &step.topic, partition: step.partition, value: select(step.stamps)? })
    });
    stamps.collect()
}
