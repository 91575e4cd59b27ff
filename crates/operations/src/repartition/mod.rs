//! Gives a topic more partitions, and keeps each key's order across the change.
//!
//! 1. [`Repartition::check`] checks everything that a later step needs, and changes nothing.
//! 2. Each outbox that writes to the topic is bound at the present count, so that only a cut can raise its count.
//! 3. Kafka adds the partitions, and each active consumer group takes them over. Publishers do not use them yet.
//! 4. The outboxes pause until the groups that ignore `outbox-after` have read to the end, and then store their cuts.
//!
//! Each step finds out from Kafka and the outboxes what remains to do, so a second run finishes a killed one.

mod catch_up;
mod checks;
mod cut;
mod groups;
mod waiter;
mod writer;

use std::time::Duration;

use database::Decider;
use futures::{StreamExt, TryStreamExt, stream};
use messaging::{
    KafkaOptions,
    admin::{self, TopicDescription},
};
use serde::Serialize;
use tokio_util::sync::CancellationToken;

use crate::{Database, Error, Result};
use groups::Groups;
pub use groups::{GroupKind, GroupReport};
use waiter::Waiter;
use writer::Writer;

/// The longest wait for one response from Kafka or Postgres.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The most outboxes that are open, or paused, at once. A database with many tenants has too few connections for all.
const MAX_OPEN_OUTBOXES: usize = 16;

/// What the operator has asked for.
pub struct Request {
    /// The topic's name.
    pub topic: String,
    /// The partition count that the topic and its outboxes get.
    pub partitions: usize,
    /// The consumer groups that are neither queried nor waited for.
    pub ignored_groups: Vec<String>,
    /// The longest that each wait for consumer groups may take.
    pub timeout: Duration,
}

/// The state before the change, and what the change has done so far.
#[derive(Serialize)]
pub struct Report {
    /// The topic's name.
    pub topic: String,
    /// The count that Kafka had.
    pub partitions_before: usize,
    /// The requested count.
    pub partitions: usize,
    /// The selected outboxes that write to the topic.
    pub outboxes: Vec<OutboxReport>,
    /// The consumer groups that read the topic, or have read it.
    pub groups: Vec<GroupReport>,
    /// The longest time for which an outbox was paused.
    pub paused_ms: u64,
}

/// An outbox that writes to the topic.
#[derive(Serialize)]
pub struct OutboxReport {
    /// The name that is shown to the operator.
    pub name: String,
    /// The count by which it hashed keys.
    pub partitions_before: usize,
    /// Whether it has, or may have, published with a higher count than it had stored.
    pub exceeded_count: bool,
    /// Whether an operator has paused it. It then stays paused.
    pub paused_by_operator: bool,
}

/// A change that has passed every check.
pub struct Repartition<'a> {
    kafka: &'a KafkaOptions,
    request: &'a Request,
    waiter: Waiter<'a>,
    topic: TopicDescription,
    writers: Vec<Writer>,
    groups: Groups<'a>,
    longest_pause: Duration,
}

impl<'a> Repartition<'a> {
    /// Checks the request, and finds the outboxes that write to the topic. `progress` receives a line for each long
    /// wait.
    pub async fn check(
        databases: &[Database],
        kafka: &'a KafkaOptions,
        request: &'a Request,
        progress: &'a dyn Fn(&str),
    ) -> Result<Self> {
        let cluster = admin::cluster_id(kafka, REQUEST_TIMEOUT).await?;
        for_each(databases, |database| checks::check_outbox(database, cluster.as_deref())).await?;
        let topic = checks::check_topic(kafka, request).await?;

        let found = for_each(databases, |database| Writer::find(database, kafka, request, topic)).await?;
        let writers = Vec::from_iter(found.into_iter().flatten());
        if writers.is_empty() {
            checks::require_empty(kafka, &request.topic).await?;
        }

        let waiter = Waiter::new(progress);
        let groups = Groups::find(kafka, request, topic.partitions, &waiter).await?;
        Ok(Self { kafka, request, waiter, topic, writers, groups, longest_pause: Duration::ZERO })
    }

    /// Makes the change. After an error, and after `interrupt` is cancelled, it first ends its pauses.
    pub async fn run(&mut self, decider: Decider<'_>, interrupt: CancellationToken) -> Result<()> {
        self.waiter.interrupt = interrupt;
        let paused =
            for_each(&self.writers, |writer| writer.prepare(&self.request.topic, self.topic, decider))
                .await?;
        for (writer, is_paused) in self.writers.iter_mut().zip(paused) {
            writer.is_paused_by_operator = is_paused;
        }
        fail::fail_point!("repartition-bound", |_| std::process::abort());

        // Records without `outbox-after` do not show their count, so store it while it is still the topic's count.
        if self.writers.iter().any(|writer| writer.has_exceeded_count) {
            self.change_to(self.topic.partitions, decider).await?;
        }
        self.change_to(self.request.partitions, decider).await
    }

    /// The databases that [`Self::run`] changes.
    pub fn databases(&self) -> impl Iterator<Item = &Database> {
        self.writers.iter().map(|writer| &writer.database)
    }

    /// Describes the change.
    pub fn report(&self) -> Report {
        Report {
            topic: self.request.topic.clone(),
            partitions_before: self.topic.partitions,
            partitions: self.request.partitions,
            outboxes: self.writers.iter().map(Writer::report).collect(),
            groups: self.groups.reports(),
            paused_ms: self.longest_pause.as_millis() as u64,
        }
    }

    async fn change_to(&mut self, count: usize, decider: Decider<'_>) -> Result<()> {
        let topic = &self.request.topic;
        let stored = for_each(&self.writers, |writer| writer.stored_count(topic)).await?;
        let lowest = stored.iter().copied().fold(self.topic.partitions, usize::min);
        if lowest >= count {
            return Ok(());
        }

        if self.waiter.interrupt.is_cancelled() {
            return Err(waiter::interrupted());
        }
        if count > self.topic.partitions {
            admin::add_partitions(self.kafka, topic, count).await?;
            self.waiter
                .report(&format!("{topic} has {count} partitions; publishers do not use the new ones yet"));
        }
        fail::fail_point!("repartition-added", |_| std::process::abort());
        self.groups.wait_for_owners(lowest..count, &self.waiter).await?;

        let behind = self.writers.iter().zip(stored).filter(|(_, stored)| *stored < count);
        let behind = Vec::from_iter(behind.map(|(writer, _)| writer));
        for writers in behind.chunks(MAX_OPEN_OUTBOXES) {
            let pause = cut::store_cuts(writers, count, &mut self.groups, &self.waiter, decider).await?;
            self.longest_pause = self.longest_pause.max(pause);
        }
        Ok(())
    }
}

/// Runs `work` for [`MAX_OPEN_OUTBOXES`] items at a time, and returns the results in the order of the items.
async fn for_each<'a, I, T, F: Future<Output = Result<T>>>(
    items: &'a [I],
    work: impl Fn(&'a I) -> F,
) -> Result<Vec<T>> {
    stream::iter(items).map(work).buffered(MAX_OPEN_OUTBOXES).try_collect().await
}

/// Limits the time of `work` on the outbox in `database`, and names that outbox in an error.
async fn on_outbox<T>(database: &Database, work: impl Future<Output = Result<T>>) -> Result<T> {
    let result = crate::timed::within(REQUEST_TIMEOUT, work).await;
    result.map_err(|error| Error::Step(format!("outbox {}", database.name), Box::new(error)))
}
