//! The state of one consumer that lasts between its samples.

use std::time::Instant;

use inbox::watches::Watch;
use messaging::{KafkaOptions, group::Group};

use super::{group::Consumer, losses::Losses, partitions::Partitions};
use crate::{Database, Result, dead_letters::Subscription, watch::start::PresumedStart};

pub(super) struct Followed {
    pub(super) consumer: Consumer,
    pub(super) subscriptions: Vec<Subscription>,
    pub(super) inboxes: Vec<Database>,
    pub(super) group: Group,
    pub(super) losses: Losses,
    /// Whether this sample has read `consumer.watch`.
    pub(super) is_watch_current: bool,
    pub(super) start: PresumedStart,
    pub(super) partitions: Partitions,
}

impl Followed {
    /// Whether the consumer looks healthy only because records that it had not read at `time` have not waited long.
    pub(super) fn is_undecided_since(&self, time: Instant) -> bool {
        let is_paused = self.consumer.statuses.values().any(|status| status.is_paused);
        let is_judged = self.consumer.lag.is_none() || self.consumer.is_stopped || is_paused;
        self.partitions.is_undecided_since(time) && !is_judged
    }

    /// The shop's consumers are known only by their subscriptions.
    pub(super) fn database(&self) -> Option<&Database> {
        self.inboxes.first().or(self.subscriptions.first().map(|one| &one.database))
    }

    /// Adopts the group and the topics of `watch`.
    pub(super) fn set_watch(&mut self, watch: Option<Watch>, kafka: &KafkaOptions) -> Result<()> {
        let consumer = &mut self.consumer;
        let group = watch.as_ref().map_or(&consumer.name, |watch| &watch.registration.group);
        if *group != consumer.group {
            self.group = Group::new(kafka, group)?;
            consumer.group = group.clone();
            self.partitions = Partitions::default();
        }

        if let Some(watch) = &watch {
            consumer.topics.clone_from(&watch.registration.topics);
        } else if consumer.watch.is_some() {
            consumer.missing = 0;
            self.losses = Losses::default();
        }
        consumer.watch = watch;
        self.is_watch_current = true;
        Ok(())
    }

    /// Includes the topics of a consumer that has no dead letter topic.
    pub(super) fn all_subscriptions(&self) -> Vec<Subscription> {
        let mut all = self.subscriptions.clone();
        for inbox in self.inboxes.iter().filter(|_| self.subscriptions.is_empty()) {
            all.extend(
                self.consumer.topics.iter().map(|topic| Subscription::new(inbox, topic, &self.consumer.name)),
            );
        }
        all
    }

    pub(super) fn new(name: &str, kafka: &KafkaOptions) -> Result<Self> {
        Ok(Self {
            consumer: Consumer { name: name.to_owned(), group: name.to_owned(), ..Consumer::default() },
            subscriptions: Vec::new(),
            inboxes: Vec::new(),
            group: Group::new(kafka, name)?,
            losses: Losses::default(),
            is_watch_current: false,
            start: PresumedStart::Beginning,
            partitions: Partitions::default(),
        })
    }
}
