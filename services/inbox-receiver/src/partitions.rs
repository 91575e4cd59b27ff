//! Follows the group's assignment, and checks the position in each partition.
//!
//! A new partition stays paused until Kafka's log has been **surveyed** and compared with the stored offset. It is then
//! **active**. The other partitions keep flowing meanwhile.
//!
//! An active partition also pauses while its [`Gate`] is closed. Its waiting events continue.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Instant, SystemTime},
};

use inbox::status::Backlog;
use messaging::{
    Received, TopicPartition,
    consumer::ManualMember,
    group::{GroupOffset, PartitionLog},
};

use crate::{
    event::{Event, Partition},
    rules::{
        Delivery,
        gate::{Gate, Review},
        position::{Gap, StoredOffsets, Survey},
    },
    store::{ActivePartition, NewPartition, Started},
};

pub(crate) struct Partitions<'a> {
    member: &'a ManualMember,
    assigned: BTreeMap<Partition, Assigned>,
    rebalances: usize,
    topic_ids: BTreeMap<String, u128>,
    /// The offset that librdkafka had reached in each partition at its latest seek or survey. It outlasts a revocation.
    fetch_offsets: BTreeMap<TopicPartition, i64>,
    latest_survey: Option<Survey>,
    /// Whether librdkafka has state that a seek does not clear. See [`Self::check_member`].
    pub(crate) needs_new_member: bool,
}

struct Assigned {
    since: Instant,
    /// The result of the latest survey that started after `since`.
    log: Option<PartitionLog>,
    /// The latest survey's start and result. Unlike `log`, it outlasts a deactivation.
    last_survey: Option<Surveyed>,
    /// `None` until the partition is active.
    generation: Option<SystemTime>,
    is_paused: bool,
    /// The offset that had been read before the current survey started.
    known_end: i64,
    truncated_at: Option<i64>,
    unrecorded_gap: Option<Gap>,
    gate: Gate,
}

#[derive(Clone, Copy)]
struct Surveyed {
    started_at: Instant,
    log: PartitionLog,
}

impl Assigned {
    fn new() -> Self {
        Self {
            since: Instant::now(),
            log: None,
            last_survey: None,
            generation: None,
            is_paused: true,
            known_end: 0,
            truncated_at: None,
            unrecorded_gap: None,
            gate: Gate::default(),
        }
    }

    fn deactivate(&mut self, name: &Partition, delivery: &mut Delivery) {
        delivery.revoke(name);
        let Self { is_paused, truncated_at, last_survey, .. } = *self;
        *self = Self { is_paused, truncated_at, last_survey, ..Self::new() };
    }

    fn is_gated(&self) -> bool {
        self.gate.closed_since().is_some()
    }

    /// Compaction and transaction markers also leave offsets out, but they do not move the log's start.
    fn check_gap(&mut self, next_offset: i64, log_start: Option<i64>) {
        if let Some(end) = log_start.filter(|start| *start > next_offset) {
            self.unrecorded_gap.get_or_insert(Gap::Deleted { start: next_offset, end });
        }
    }
}

impl<'a> Partitions<'a> {
    pub(crate) fn new(member: &'a ManualMember) -> Self {
        Self {
            member,
            assigned: BTreeMap::new(),
            rebalances: 0,
            topic_ids: BTreeMap::new(),
            fetch_offsets: BTreeMap::new(),
            latest_survey: None,
            needs_new_member: false,
        }
    }

    pub(crate) fn follow_rebalance(&mut self, delivery: &mut Delivery) {
        if std::mem::replace(&mut self.rebalances, self.member.rebalances()) == self.rebalances {
            return;
        }
        for (name, _) in self.assigned.extract_if(.., |name, _| !self.member.has_kept(name)) {
            delivery.revoke(&name);
        }
        self.assigned
            .extend(self.member.take_assigned().into_iter().map(|name| (Arc::new(name), Assigned::new())));
    }

    pub(crate) fn deactivate_all(&mut self, delivery: &mut Delivery) {
        self.assigned.iter_mut().for_each(|(name, assigned)| assigned.deactivate(name, delivery));
    }

    pub(crate) fn receive(&mut self, record: Received, delivery: &mut Delivery, id_header: &'static str) {
        // The poll that returned this record may also have run a rebalance.
        self.follow_rebalance(delivery);
        let name = TopicPartition { topic: record.topic.clone(), partition: record.partition };
        let Some(next_offset) = delivery.queues.window(&name).map(|window| window.next_offset) else {
            return;
        };
        let Some((name, assigned)) = self.assigned.range_mut::<TopicPartition, _>(&name..=&name).next()
        else {
            return;
        };
        let (Some(generation), Some(log)) = (assigned.generation, assigned.log) else { return };
        if assigned.is_gated() {
            return;
        }

        if record.offset < next_offset {
            assigned.truncated_at = Some(record.offset);
            assigned.deactivate(name, delivery);
            return;
        }
        if record.offset > next_offset {
            assigned
                .check_gap(next_offset, self.member.log_start(name).map(|start| start.min(record.offset)));
        }

        let header = record.predecessors_in(log.topic_id);
        if header.as_ref().is_some_and(|header| !assigned.gate.admits(&header.ends, Instant::now())) {
            // Another partition can wait for a transaction marker just before this record.
            delivery.skip_to(name, record.offset);
            return;
        }
        let partition_count = header.map_or(0, |header| header.partitions as i32);
        delivery.receive(name, Event { partition_count, ..Event::new(record, generation, id_header) });
    }

    /// When the newest of the closed gates closed.
    pub(crate) fn gated_since(&self) -> Option<Instant> {
        self.assigned.values().filter_map(|assigned| assigned.gate.closed_since()).max()
    }

    /// Opens the gates whose predecessors are passed in both `stored` and the latest survey.
    pub(crate) fn review_gates(&mut self, stored: &StoredOffsets, delivery: &mut Delivery) {
        let Some(survey) = &self.latest_survey else { return };
        for (name, assigned) in &mut self.assigned {
            let (Some(window), Some(generation)) = (delivery.queues.window(name), assigned.generation) else {
                continue;
            };
            match assigned.gate.review(name, generation, survey, stored) {
                Review::Unchanged => {}
                Review::Opened => {
                    if !seek(self.member, name, window.next_offset) {
                        assigned.deactivate(name, delivery);
                    }
                }
                Review::Outdated => assigned.deactivate(name, delivery),
                Review::LongWait { partition, offset } => tracing::warn!(
                    topic = name.topic,
                    partition = name.partition,
                    "a key has moved to this partition, which waits until partition {partition} is read up to offset \
                     {offset}"
                ),
            }
        }
    }

    /// When each inactive partition was assigned or deactivated.
    pub(crate) fn inactive_since(&self) -> impl Iterator<Item = Instant> {
        self.assigned.values().filter(|assigned| assigned.generation.is_none()).map(|assigned| assigned.since)
    }

    /// Whether each active partition has been in a survey that started at `time` or later.
    pub(crate) fn are_surveyed_since(&self, time: Instant) -> bool {
        let mut active = self.assigned.values().filter(|assigned| assigned.generation.is_some());
        active.all(|assigned| assigned.last_survey.is_some_and(|survey| survey.started_at >= time))
    }

    /// Asks for a new member in two cases:
    ///
    /// - The topic was recreated. librdkafka keeps the old topic's offsets and leader epochs.
    /// - The partition needs a seek, and retention has deleted the offset that librdkafka was fetching. librdkafka may
    ///   then be looking up the log's start. It would repeat that lookup after the seek, and the resulting step back
    ///   would look like a truncation. `auto.offset.reset=error` prevents the lookup, but hides where a truncation
    ///   ends.
    fn check_member(&mut self, name: &TopicPartition, log: &PartitionLog, delivery: &Delivery) {
        if let Some(id) = log.topic_id {
            self.needs_new_member |= *self.topic_ids.entry(name.topic.clone()).or_insert(id) != id;
        }

        let Some(offset) = self.fetch_offsets.get_mut(name) else { return };
        if let Some(window) = delivery.queues.window(name) {
            *offset = window.next_offset;
        } else if self.assigned.contains_key(name) {
            self.needs_new_member |= *offset < log.start;
        } else if *offset >= log.start {
            self.fetch_offsets.remove(name);
        }
    }

    pub(crate) fn surveyed(&mut self, survey: Survey, delivery: &mut Delivery) {
        for (name, log) in &survey.logs {
            self.check_member(name, log, delivery);
        }
        if self.needs_new_member {
            self.deactivate_all(delivery);
            return;
        }

        // librdkafka can drop a pause or a resume that races with the start of fetching. It also forgets a pause if the
        // partition is missing from its metadata during a seek.
        for (name, assigned) in &self.assigned {
            let _repeated_anyway = self.member.set_paused(name, assigned.is_paused);
        }

        let has_unread_records = survey.logs.iter().any(|(name, log)| {
            delivery.queues.window(name).is_some_and(|window| window.next_offset < log.end)
        });
        delivery.starvation.set_has_unread_records(has_unread_records);

        for (name, assigned) in
            self.assigned.iter_mut().filter(|(_, assigned)| assigned.since <= survey.started_at)
        {
            let Some(&log) = survey.logs.get(name) else { continue };
            assigned.log = Some(log);
            assigned.last_survey = Some(Surveyed { started_at: survey.started_at, log });
            let Some(window) = delivery.queues.window(name) else { continue };
            // If a gated partition's last commit were lost, two gates could wait for each other.
            let lowest = if assigned.is_gated() { window.stored_offset } else { 0 };
            let expected = lowest..=window.stored_offset;
            if !matches!(log.committed, GroupOffset::Tracked(offset) if expected.contains(&offset)) {
                self.member.commit(name, window.stored_offset);
            }

            let has_shrunk = log.end < std::mem::replace(&mut assigned.known_end, window.next_offset);
            if assigned.is_paused && has_shrunk {
                // No fetch notices the truncation of a paused partition.
                assigned.truncated_at = Some(log.start);
                assigned.deactivate(name, delivery);
            }
        }
        self.latest_survey = Some(survey);
    }

    pub(crate) fn startable(&self) -> Vec<NewPartition> {
        let inactive = self.assigned.iter().filter(|(_, assigned)| assigned.generation.is_none());
        inactive
            .filter_map(|(name, one)| {
                Some(NewPartition { name: name.clone(), log: one.log?, truncated_at: one.truncated_at })
            })
            .collect()
    }

    pub(crate) fn activate(
        &mut self,
        Started { name, offset, generation }: Started,
        delivery: &mut Delivery,
    ) {
        let Some(assigned) = self.assigned.get_mut(&name).filter(|assigned| assigned.log.is_some()) else {
            return;
        };
        assigned.truncated_at = None;
        self.fetch_offsets.insert(TopicPartition::clone(&name), offset);
        if !seek(self.member, &name, offset) {
            assigned.deactivate(&name, delivery);
            return;
        }

        assigned.generation = Some(generation);
        self.member.commit(&name, offset);
        delivery.assign(name, offset);
    }

    /// Passes trailing transaction markers, and returns the active partitions with the gaps that are to be recorded.
    pub(crate) fn prepare_save(&mut self, delivery: &mut Delivery) -> Vec<ActivePartition> {
        let positions = self.member.positions();
        let stalled = self.member.take_stalled();
        let mut active = Vec::new();
        for (name, assigned) in &mut self.assigned {
            if stalled.contains(name) {
                assigned.deactivate(name, delivery);
            }
            let (Some(window), Some(log), Some(generation)) =
                (delivery.queues.window(name), assigned.log, assigned.generation)
            else {
                continue;
            };

            assigned.check_gap(window.next_offset, self.member.log_start(name).max(Some(log.start)));
            // librdkafka's position is beyond the records that a closed gate has refused.
            if !assigned.is_gated() {
                delivery.skip_to(name, positions.get(&name.topic, name.partition));
            }
            let gap = assigned.unrecorded_gap.take();
            active.push(ActivePartition { name: name.clone(), generation, topic_size: log.partitions, gap });
        }
        active
    }

    /// Pauses the inactive and the gated partitions and those that `must_wait` selects, and resumes the others.
    pub(crate) fn pause(&mut self, must_wait: impl Fn(&Partition) -> bool) {
        for (name, assigned) in &mut self.assigned {
            let is_paused = assigned.generation.is_none() || assigned.is_gated() || must_wait(name);
            if is_paused != assigned.is_paused && self.member.set_paused(name, is_paused).is_ok() {
                assigned.is_paused = is_paused;
            }
        }
    }

    /// Includes the stored `backlog`. librdkafka's own figure stands still while a partition is paused.
    pub(crate) fn lag(&self, topic: &str, delivery: &Delivery, backlog: &[Backlog]) -> i64 {
        let lag_of = |(name, assigned): (&Partition, &Assigned)| {
            let log = assigned.last_survey.filter(|_| name.topic == topic)?.log;
            let offset = match (delivery.queues.window(name), log.committed) {
                (Some(window), _) => window.stored_offset,
                (None, GroupOffset::Tracked(offset) | GroupOffset::Reset(offset)) => offset,
                (None, GroupOffset::Missing) => log.start,
            };
            let stored = backlog.iter().find(|one| one.topic == topic && one.partition == name.partition);
            Some((log.end - offset.max(log.start)).max(0) + stored.map_or(0, |backlog| backlog.events))
        };
        self.assigned.iter().filter_map(lag_of).sum()
    }
}

/// Returns whether the seek has succeeded.
fn seek(member: &ManualMember, name: &TopicPartition, offset: i64) -> bool {
    let warn = |error: &messaging::Error| {
        tracing::warn!(error = telemetry::chain(error), "failed to start reading a partition; retrying");
    };
    member.seek(name, offset).inspect_err(warn).is_ok()
}
