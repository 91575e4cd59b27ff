//! Reads a consumer group's lag and members, and judges whether it has stopped.

use std::time::{Duration, Instant};

use messaging::{Error, KafkaOptions, Offsets, reader::PEEK_PROBLEM};

use super::{
    followed::Followed,
    group::Doubt,
    partitions::{Budget, Partitions, Waiting},
};
use crate::{consumers::group::expired_unread, watch::start::PresumedStart};

/// A consumer has stopped if records have waited in a partition for this long, and its offset there has not changed.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(45);

pub(super) async fn read(
    followed: &mut Followed,
    kafka: &KafkaOptions,
    budget: &mut Budget,
) -> Result<(), Error> {
    let Followed { consumer, inboxes, group, start, partitions, .. } = followed;
    let now = Instant::now();
    let receiver = consumer.statuses.values().find(|status| status.is_registered);
    let has_stored =
        |topic: &str| consumer.statuses.values().any(|one| one.topics.iter().any(|name| name == topic));
    if let Some(status) = receiver {
        // A retired topic still has its dead letter topic.
        consumer.topics.retain(|topic| has_stored(topic));
        if consumer.topics.is_empty() {
            consumer.topics.clone_from(&status.topics);
        }
    }

    let topics = &consumer.topics;
    let (starts, committed, ends) =
        tokio::try_join!(group.starts(topics), group.committed(topics), group.ends(topics))?;
    let description = group.description(&consumer.group).await?;
    let has_members = !description.members.is_empty();
    let has_offset =
        |topic: &str| committed.offsets.iter().any(|(name, _, offset)| name == topic && offset > 0);
    let is_retired = |topic: &str| {
        !consumer.statuses.is_empty() && !has_stored(topic) && has_offset(topic) && description.omits(topic)
    };

    // Without a watch, the start is a guess. It must not excuse a group that has no members.
    let is_guess = matches!(start, PresumedStart::Time(_));
    let certain = starts.zip(&committed.offsets, i64::max);
    let mut next = certain.clone();
    if has_members || !is_guess {
        next = starts.zip(&start.fill(group, topics, &committed.offsets).await?, i64::max);
    }
    let lags = ends.zip(&next, |end, next| (end - next).max(0));
    let lags: Offsets = lags.iter().filter(|(topic, ..)| !is_retired(topic)).collect();
    let lag: i64 = lags.iter().map(|(_, _, lag)| lag).sum();

    // Brew's own consumers start at the oldest record, so their lag is known before their first commit.
    // A receiver's group always has the consumer's name. A Rust consumer's has, if that group has members.
    let is_known = receiver.is_some()
        || consumer.watch.is_none() && !consumer.statuses.is_empty() && has_members
        || lag == 0 && !topics.is_empty()
        || topics.iter().any(|topic| has_offset(topic));
    consumer.members = if description.is_stable { description.members.clone() } else { Vec::new() };
    consumer.lag = is_known.then_some(lag);
    consumer.lag_by_topic.clear();
    // A running consumer reports the gap itself, or its watch does.
    consumer.is_stopped =
        !has_members && expired_unread(&committed.offsets, &starts, consumer.statuses.is_empty()) > 0;
    consumer.doubt = (is_guess && next != certain).then(|| {
        Doubt::Lag(
            "a partition has older records and no offset, so the consumer may start at the end".to_owned(),
        )
    });

    // A watch names the topics that must be read. The shop's consumers have no `inboxes`, and their topics are fixed.
    let may_drop_topics = consumer.watch.is_none() && !inboxes.is_empty();
    let patience = if has_members { STUCK_AFTER } else { Duration::ZERO };
    // Only Brew's consumers have a status.
    let obeys_cuts = !consumer.statuses.is_empty();
    let backlogs = Vec::from_iter(consumer.statuses.values().flat_map(|status| &status.backlog));
    let held_offsets = Vec::from_iter(consumer.statuses.values().flat_map(|status| &status.held_offsets));
    for (topic, partition, lag) in lags.iter().filter(|_| is_known) {
        *consumer.lag_by_topic.entry(topic.to_owned()).or_default() += lag;
        let end = ends.get(topic, partition);
        let waits_at_cut = |partitions: &Partitions| {
            obeys_cuts && has_members && partitions.awaits_predecessor(topic, partition, &next, &ends)
        };
        let is_excused = waits_at_cut(partitions);
        let known = partitions.at(topic, partition, next.get(topic, partition));

        // A large backlog pauses its partition. The age of the waiting events shows whether it drains.
        let has_backlog = backlogs.iter().any(|one| one.topic == topic && one.partition == partition);
        let is_held = held_offsets.contains(&&format!("{topic}/{partition}/{}", known.committed));
        if end <= known.empty_until || has_backlog || is_held && has_members || is_excused {
            known.since = None;
            continue;
        }

        let waited = now - *known.since.get_or_insert(now);
        known.is_overdue = waited > patience;
        if (known.is_overdue || budget.is_hurried && !waited.is_zero()) && !consumer.is_stopped {
            known.peek(kafka, topic, partition, end, budget).await?;
        }

        let Waiting { is_overdue, has_record, empty_until, .. } = *known;
        if !is_overdue || waits_at_cut(partitions) {
            continue;
        }
        if has_record && may_drop_topics && description.omits(topic) {
            consumer.doubt = Some(Doubt::UnreadTopic(topic.to_owned()));
        } else if has_record {
            consumer.is_stopped = true;
        } else if empty_until < end && !consumer.is_stopped {
            consumer.doubt =
                Some(Doubt::Lag(format!("{topic}/{partition} cannot be read, because {PEEK_PROBLEM}")));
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
