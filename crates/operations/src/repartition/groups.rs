//! Finds the consumer groups that read the topic, and waits until they own its new partitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use messaging::{
    KafkaOptions, TopicPartition,
    consumer::keeps_order,
    group::{Group, GroupDescription, GroupOffset},
};
use serde::Serialize;
use tokio::time::Instant;

use super::{
    REQUEST_TIMEOUT, Request,
    waiter::{Poll, Waiter},
};
use crate::{Error, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Only a committed offset proves that a client has a position, but librdkafka commits none in an empty partition. A
/// client looks up its position as soon as it gets a partition, so this long an ownership counts too.
const TIME_TO_FIND_POSITION: Duration = Duration::from_secs(5);
/// The shop's services report their progress by committing offsets to these groups, which read nothing.
const PROGRESS_GROUPS: &str = "brew.answered.";

/// How a group is affected by the change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum GroupKind {
    /// All members obey `outbox-after`, and read a new partition from its beginning.
    Brew,
    /// A member uses another client, or Brew 1.6.0.
    Other,
}

/// A consumer group that reads the topic, or has read it.
#[derive(Clone, Serialize)]
pub struct GroupReport {
    /// The group's id.
    pub name: String,
    /// For a stopped group, `brew` does not tell the version.
    pub kind: GroupKind,
    /// False if no member reads the topic, so that the change cannot wait for the group.
    pub active: bool,
}

pub(super) struct Groups<'a> {
    pub(super) kafka: &'a KafkaOptions,
    pub(super) request: &'a Request,
    client: Group,
    known: BTreeMap<String, GroupReport>,
    /// The groups whose members were seen to read only other topics. Their later rebalances do not matter.
    unrelated: BTreeSet<String>,
}

impl<'a> Groups<'a> {
    /// Finds the active and the stopped groups. This needs every right that the waits need.
    pub(super) async fn find(
        kafka: &'a KafkaOptions,
        request: &'a Request,
        partitions: usize,
        waiter: &Waiter<'_>,
    ) -> Result<Self> {
        let client = Group::new(kafka, "brew-reader")?;
        let mut groups = Self { kafka, request, client, known: BTreeMap::new(), unrelated: BTreeSet::new() };

        let find = async || {
            groups.find_stopped(partitions).await?;
            groups.active().await?;
            groups.offset_ranges(partitions).await.map(|_| Poll::Ready(()))
        };
        waiter.until(request.timeout.max(REQUEST_TIMEOUT), POLL_INTERVAL, find).await?;
        Ok(groups)
    }

    pub(super) fn reports(&self) -> Vec<GroupReport> {
        self.known.values().cloned().collect()
    }

    /// Waits until every active group owns the `added` partitions, and has a position in them. A client that starts at
    /// `latest` would otherwise skip their first records.
    pub(super) async fn wait_for_owners(&mut self, added: Range<usize>, waiter: &Waiter<'_>) -> Result<()> {
        let Request { topic, timeout, .. } = self.request;
        let numbers = Vec::from_iter(added.clone().map(|partition| partition as i32));
        let mut owners_since = BTreeMap::new();

        let poll = async || {
            let mut awaited = Vec::new();
            for (name, group) in self.active().await? {
                let owns = |&partition: &i32| {
                    group.partitions.contains(&TopicPartition { topic: topic.clone(), partition })
                };
                if !group.is_stable || !numbers.iter().all(owns) {
                    owners_since.remove(&name);
                    awaited.push(match group.is_stable {
                        true => {
                            format!("group {name} to notice the new partitions, which can take five minutes")
                        }
                        false => format!("group {name} to finish its rebalance"),
                    });
                    continue;
                }

                let owned_for = owners_since.entry(name.clone()).or_insert_with(Instant::now).elapsed();
                if kind_of(&group) == GroupKind::Other && owned_for < TIME_TO_FIND_POSITION {
                    let offsets = self.committed(&name, added.end).await?;
                    if !numbers.iter().all(|partition| offsets.contains_key(partition)) {
                        awaited.push(format!("group {name} to find its position in the new partitions"));
                    }
                }
            }
            Ok(if awaited.is_empty() { Poll::Ready(()) } else { Poll::Pending(awaited.join("; ")) })
        };
        waiter.until(*timeout, POLL_INTERVAL, poll).await
    }

    /// The active groups that keep a key's order only if they read its old partition to the end before the cut.
    pub(super) async fn active_others(&mut self) -> Result<Vec<String>> {
        let active = self.active().await?.into_iter();
        Ok(active.filter(|(_, group)| kind_of(group) == GroupKind::Other).map(|(name, _)| name).collect())
    }

    /// The offsets that the group `name` has committed in the first `count` partitions.
    pub(super) async fn committed(&self, name: &str, count: usize) -> Result<BTreeMap<i32, GroupOffset>> {
        self.client
            .offsets_of(name, &self.request.topic, count)
            .await
            .map_err(|error| group_error(name, error))
    }

    /// The range from the log start offset to the high watermark in each of the first `count` partitions.
    pub(super) async fn offset_ranges(&self, count: usize) -> Result<Vec<Range<i64>>> {
        let topic = &self.request.topic;
        let logs =
            self.client.survey(topic, None).await.map_err(|error| group_error("brew-reader", error))?;

        let range_of = |partition: i32| match logs.get(&TopicPartition { topic: topic.clone(), partition }) {
            Some(log) => Ok(log.start..log.end),
            None => {
                let problem = format!("partition {partition} has no leader");
                Err(messaging::Error::Configuration { topic: topic.clone(), problem }.into())
            }
        };
        (0..).take(count).map(range_of).collect()
    }

    /// Records every group with an offset in the topic as stopped, until [`Self::active`] finds its members.
    async fn find_stopped(&mut self, partitions: usize) -> Result<()> {
        for listing in self.client.list().await? {
            let name = listing.name;
            if self.is_ignored(&name) {
                continue;
            }

            let offsets = self.committed(&name, partitions).await?;
            if !offsets.is_empty() {
                let is_brews = offsets.values().any(|offset| matches!(offset, GroupOffset::Tracked(_)));
                let kind = if is_brews { GroupKind::Brew } else { GroupKind::Other };
                self.known.insert(name.clone(), GroupReport { name, kind, active: false });
            }
        }
        Ok(())
    }

    /// Describes the groups whose members read the topic. A rebalance hides the assignment, so such a group may too.
    async fn active(&mut self) -> Result<BTreeMap<String, GroupDescription>> {
        let mut active = BTreeMap::new();
        for listing in self.client.list().await? {
            let name = listing.name;
            if listing.is_empty || self.is_ignored(&name) || self.unrelated.contains(&name) {
                continue;
            }

            let group = self.client.describe(&name).await.map_err(|error| group_error(&name, error))?;
            if group.topics.contains(&self.request.topic) {
                self.known.insert(
                    name.clone(),
                    GroupReport { name: name.clone(), kind: kind_of(&group), active: true },
                );
                active.insert(name, group);
            } else if !group.is_stable && !group.members.is_empty() {
                active.insert(name, group);
            } else if group.omits(&self.request.topic) && !self.known.contains_key(&name) {
                self.unrelated.insert(name);
            }
        }

        for report in self.known.values_mut() {
            report.active = active.contains_key(&report.name);
        }
        Ok(active)
    }

    fn is_ignored(&self, name: &str) -> bool {
        name.starts_with(PROGRESS_GROUPS) || self.request.ignored_groups.iter().any(|ignored| ignored == name)
    }
}

fn kind_of(group: &GroupDescription) -> GroupKind {
    if group.client_ids.iter().all(|id| keeps_order(id)) { GroupKind::Brew } else { GroupKind::Other }
}

fn group_error(name: &str, error: messaging::Error) -> Error {
    if error.is_denial() {
        return Error::Invalid(format!("the Kafka login needs Describe on the group {name}"));
    }
    Error::Step(format!("group {name}"), Box::new(error.into()))
}
