//! Follows one consumer group's lag and members.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant, UNIX_EPOCH},
};

use messaging::{Group, KafkaOptions, Offsets, internal::has_records};
use operations::{
    Database,
    dead_letters::Subscription,
    internal::{
        ConsumerStatus,
        watches::{Unchecked, Watch},
    },
};

use super::{History, losses::Losses};
use crate::problem::Result;

/// A consumer has stopped if records have waited in a partition for this long, and its offset there has not changed.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(45);

/// How thoroughly a consumer is checked for missing events.
#[derive(Clone, Default)]
pub(crate) enum Coverage {
    /// It is watched, or stores its offsets in its database.
    #[default]
    Complete,
    /// `losses.rs` compares some of its records.
    Sampled,
    Unchecked(Unchecked),
}

#[derive(Clone, Default)]
pub(crate) struct Consumer {
    pub(crate) name: String,
    /// The name of its Kafka consumer group. Only a watch can give it another name than the consumer's.
    pub(crate) group: String,
    pub(crate) watch: Option<Watch>,
    pub(crate) topics: Vec<String>,
    /// The number of unread records. It is `None` if the topics are unknown, or if they have records and the
    /// group has committed no offset and is not known to be one of Brew's own.
    pub(crate) lag: Option<i64>,
    pub(crate) lag_by_topic: BTreeMap<String, i64>,
    pub(crate) members: Vec<String>,
    /// The number of known events that the group has passed, and that the inbox lacks.
    pub(crate) missing: usize,
    pub(crate) coverage: Coverage,
    /// Whether Kafka has refused the last request about the group, so that its figures are unknown.
    pub(crate) is_refused: bool,
    pub(crate) lag_history: History,
    /// Whether records are waiting, and the consumer is either stuck or not running.
    pub(crate) is_stopped: bool,
    /// `None` if the consumer has no dead letter topic, or if one could not be read.
    pub(crate) dead_letters: Option<usize>,
    pub(crate) applied: Option<i64>,
    pub(crate) skipped: Option<i64>,
    /// By the name of the database. An inbox that is unreadable or not migrated has no entry.
    pub(crate) statuses: BTreeMap<String, ConsumerStatus>,
}

impl Consumer {
    pub(crate) fn unchecked_reason(&self) -> Option<&str> {
        match &self.coverage {
            Coverage::Unchecked(why) => Some(&why.reason),
            Coverage::Complete | Coverage::Sampled => None,
        }
    }

    pub(super) fn set_unchecked(&mut self, reason: impl Into<String>) {
        // Registering again without its options would change the watch.
        let command = if self.watch.is_some() { "brewctl doctor".to_owned() } else { self.watch_command() };
        self.coverage = Coverage::Unchecked(Unchecked { reason: reason.into(), command });
    }

    /// Returns `None` if a zero would be a guess.
    pub(crate) fn known_missing(&self) -> Option<usize> {
        (self.missing > 0 || self.unchecked_reason().is_none()).then_some(self.missing)
    }

    /// The events that wait in the consumer's databases. Returns `None` if it has no state there.
    pub(crate) fn waiting(&self) -> Option<i64> {
        let own_client = self.watch.is_some() || matches!(self.coverage, Coverage::Sampled);
        self.statuses
            .values()
            .map(ConsumerStatus::waiting)
            .reduce(|sum, count| sum + count)
            .or(own_client.then_some(0))
    }

    pub(crate) fn watch_command(&self) -> String {
        let topics = if self.topics.is_empty() { "TOPIC".to_owned() } else { self.topics.join(" --topic ") };
        let group = if self.lag.is_none() { " --group GROUP" } else { "" };
        format!("brewctl inbox watch --of {} --topic {topics}{group}", self.name)
    }

    pub(crate) fn missing_command(&self) -> String {
        let has_letters = self.watch.is_some() && self.dead_letters >= Some(self.missing);
        format!("brewctl {} --of {}", if has_letters { "dlq list" } else { "inbox verify" }, self.name)
    }

    /// The dead letters that are already counted as waiting events.
    pub(crate) fn duplicate_dead_letters(&self) -> usize {
        let waiting: i64 = self.statuses.values().map(|status| status.with_dead_letter).sum();
        self.dead_letters.unwrap_or_default().min(waiting as usize)
    }

    pub(crate) fn other_dead_letters(&self) -> Option<usize> {
        Some(self.dead_letters? - self.duplicate_dead_letters())
    }

    /// Names each condition in the consumer's inboxes that needs an operator's attention.
    pub(crate) fn warnings(&self) -> Vec<&'static str> {
        let any = |applies: fn(&ConsumerStatus) -> bool| self.statuses.values().any(applies);
        let warnings = [
            any(|status| !status.gaps.is_empty()).then_some("gap"),
            any(|status| status.is_paused).then_some("paused"),
            any(|status| status.parked > 0).then_some("parked events"),
            any(|status| status.retrying > 0 || !status.held_offsets.is_empty()).then_some("retrying events"),
            any(|status| status.has_old_event() && status.parked + status.retrying == 0)
                .then_some("old waiting events"),
            any(|status| status.pruning_problem.is_some()).then_some("unpruned inbox"),
        ];
        warnings.into_iter().flatten().collect()
    }
}

pub(super) struct Followed {
    pub(super) consumer: Consumer,
    pub(super) subscriptions: Vec<Subscription>,
    pub(super) inboxes: Vec<Database>,
    pub(super) group: Group,
    pub(super) losses: Losses,
    /// Whether this sample has read `consumer.watch`.
    pub(super) is_watch_current: bool,
    /// The partitions, by topic and number.
    waiting: BTreeMap<(String, i32), Waiting>,
}

#[derive(Clone, Copy)]
struct Waiting {
    committed: i64,
    /// When a sample first saw an offset beyond `empty_until`.
    since: Option<Instant>,
    /// The offsets up to here are only transaction markers and aborted records.
    empty_until: i64,
    has_record: bool,
}

impl Followed {
    /// Whether the consumer looks healthy only because records that it had not read at `time` have not waited long.
    pub(super) fn is_undecided_since(&self, time: Instant) -> bool {
        let is_waiting =
            self.waiting.values().any(|waiting| waiting.since.is_some_and(|since| since <= time));
        let is_paused = self.consumer.statuses.values().any(|status| status.is_paused);
        is_waiting && self.consumer.lag.is_some() && !self.consumer.is_stopped && !is_paused
    }

    /// Adopts the group and the topics of `watch`.
    pub(super) fn set_watch(&mut self, watch: Option<Watch>, kafka: &KafkaOptions) -> Result<()> {
        let consumer = &mut self.consumer;
        let group = watch.as_ref().map_or(&consumer.name, |watch| &watch.registration.group);
        if *group != consumer.group {
            self.group = Group::new(kafka, group)?;
            consumer.group = group.clone();
            self.waiting.clear();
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
            all.extend(self.consumer.topics.iter().map(|topic| Subscription {
                database: inbox.clone(),
                topic: topic.clone(),
                consumer: self.consumer.name.clone(),
            }));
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
            waiting: BTreeMap::new(),
        })
    }

    /// With `is_hurried`, a lag that consists only of transaction markers is recognised in the second sample.
    pub(super) async fn read_lag(
        &mut self,
        kafka: &KafkaOptions,
        is_hurried: bool,
    ) -> std::result::Result<(), messaging::Error> {
        let Self { consumer, group, waiting, .. } = self;
        let now = Instant::now();
        let receiver = consumer.statuses.values().find(|status| status.is_registered);
        if let Some(status) = receiver {
            // A retired topic still has its dead letter topic.
            consumer.topics.retain(|topic| consumer.statuses.values().any(|one| one.topics.contains(topic)));
            if consumer.topics.is_empty() {
                consumer.topics.clone_from(&status.topics);
            }
        }

        let topics = &consumer.topics;
        let (starts, committed, ends) =
            tokio::try_join!(group.starts(topics), group.committed(topics), group.ends(topics))?;
        let next = starts.zip(&committed.offsets, i64::max);
        let lags = ends.zip(&next, |end, next| (end - next).max(0));
        let lag: i64 = lags.iter().map(|(_, _, lag)| lag).sum();
        consumer.members = group.members(&consumer.group).await?;
        let is_rebalancing = async || group.has_members(&consumer.group).await.unwrap_or(false);
        let has_members = !consumer.members.is_empty() || is_rebalancing().await;
        // Brew's own consumers start at the oldest record, so their lag is known before their first commit.
        // A receiver's group always has the consumer's name. A Rust consumer's has, if that group has members.
        let is_known = receiver.is_some()
            || consumer.watch.is_none() && !consumer.statuses.is_empty() && has_members
            || lag == 0 && !topics.is_empty()
            || committed.offsets.iter().any(|(_, _, offset)| offset > 0);
        consumer.lag = is_known.then_some(lag);
        consumer.lag_by_topic.clear();
        consumer.is_stopped = false;

        let patience = if has_members { STUCK_AFTER } else { Duration::ZERO };
        let backlogs = Vec::from_iter(consumer.statuses.values().flat_map(|status| &status.backlog));
        let held_offsets = Vec::from_iter(consumer.statuses.values().flat_map(|status| &status.held_offsets));
        for (topic, partition, lag) in lags.iter().filter(|_| is_known) {
            *consumer.lag_by_topic.entry(topic.to_owned()).or_default() += lag;
            let committed = next.get(topic, partition);
            let end = ends.get(topic, partition);
            let new = Waiting { committed, since: None, empty_until: committed, has_record: false };
            let known = waiting.entry((topic.to_owned(), partition)).or_insert(new);
            if known.committed != committed {
                *known = new;
            }
            // A large backlog pauses its partition. The age of the waiting events shows whether it drains.
            let has_backlog = backlogs.iter().any(|one| one.topic == topic && one.partition == partition);
            let is_held = held_offsets.contains(&&format!("{topic}/{partition}/{committed}"));
            if end <= known.empty_until || has_backlog || is_held && has_members {
                known.since = None;
                continue;
            }

            let waited = now - *known.since.get_or_insert(now);
            if (waited > patience || is_hurried && !waited.is_zero()) && !consumer.is_stopped {
                let to = Offsets::from_iter([(topic, partition, end)]);
                known.has_record = known.has_record || has_records(kafka, topic, &next, &to).await?;
                known.empty_until = if known.has_record { committed } else { end };
                consumer.is_stopped = known.has_record && waited > patience;
            }
        }

        for backlog in backlogs {
            consumer.is_stopped |= !has_members;
            *consumer.lag_by_topic.entry(backlog.topic.clone()).or_default() += backlog.events;
            consumer.lag = consumer.lag.map(|lag| lag + backlog.events);
        }

        // A pause has its own warning and alert.
        consumer.is_stopped &= !receiver.is_some_and(|status| status.is_paused);
        Ok(())
    }
}

pub(super) fn unix_ms_ago(age: Duration) -> i64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(age).as_millis() as i64
}
