//! Finds an event's outcome at each consumer.

use std::collections::BTreeSet;

use events::{header, topic};
use messaging::KafkaOptions;

use super::{Event, conflicts};
use crate::{
    Databases, Error, Pool, Result,
    consumers::{ConsumerResult, EventIds, EventState, consumer_results},
    dead_letters::{self, Discovery, Queue, Subscription},
    error::Context,
    failures,
};

/// The evidence that a consumer reads a topic.
#[derive(Clone, Copy)]
enum Evidence<'k> {
    /// The consumer has a dead letter topic in this Kafka cluster.
    DeadLetters(&'k KafkaOptions),
    /// A Kafka consumer group with the consumer's name has committed offsets in the topic.
    Offsets,
    /// There is no evidence, but the consumer may still read the topic under another group name. An outcome is reported
    /// only for the events in the consumer's inbox.
    InboxOnly,
}

/// Adds each consumer's outcome to `events`. Returns the reasons why databases or consumers were skipped.
pub(super) async fn add(
    databases: &Databases,
    kafka: &KafkaOptions,
    events: &mut [Event],
) -> Result<Vec<Error>> {
    let Discovery { subscriptions, inboxes, mut errors, .. } =
        dead_letters::discover(databases, &dead_letters::topics(kafka).await?).await;
    for subscription in &subscriptions {
        errors.extend(add_or_skip(subscription, Evidence::DeadLetters(kafka), events).await);
    }
    // A consumer without a dead letter topic is recognised by its inbox and its committed offsets.
    let topics: BTreeSet<&String> =
        events.iter().map(|event| &event.topic).filter(|name| topic::is_name(name)).collect();
    let topics: Vec<String> = topics.into_iter().cloned().collect();
    for (database, consumer) in inboxes {
        let is_new = |topic: &&String| {
            !subscriptions.iter().any(|one| one.consumer == consumer && one.topic == **topic)
        };
        let others: Vec<String> = topics.iter().filter(is_new).cloned().collect();
        let consumed = dead_letters::consumed_topics(kafka, &consumer, &others).await?;
        for topic in others {
            let evidence = if consumed.contains(&topic) { Evidence::Offsets } else { Evidence::InboxOnly };
            let subscription = Subscription::new(&database, &topic, &consumer);
            errors.extend(add_or_skip(&subscription, evidence, events).await);
        }
    }
    Ok(errors)
}

/// Calls [`add_verdicts`]. If that fails, returns an error that names the consumer and its database.
async fn add_or_skip(
    subscription: &Subscription,
    evidence: Evidence<'_>,
    events: &mut [Event],
) -> Option<Error> {
    let added = add_verdicts(subscription, evidence, events).await;
    added.context(format!("{} in {}", subscription.consumer, subscription.database.name)).err()
}

/// Adds the consumer's outcome to each event of the subscription's topic.
async fn add_verdicts(
    subscription: &Subscription,
    evidence: Evidence<'_>,
    events: &mut [Event],
) -> Result<()> {
    let events = Vec::from_iter(events.iter_mut().filter(|event| event.topic == subscription.topic));
    if events.is_empty() {
        return Ok(());
    }
    let ids = Vec::from_iter(events.iter().map(|event| ids_of(event)));
    let mut results = consumer_results(&mut Pool::default(), subscription, &ids).await?;

    let is_absent = |result: &ConsumerResult| result.state == EventState::NotApplied;
    if let Evidence::DeadLetters(kafka) = evidence
        && results.iter().any(is_absent)
    {
        let mut queue = Queue::open(subscription, kafka).await?;
        for (result, ids) in results.iter_mut().zip(&ids) {
            if is_absent(result) {
                add_dead_letter(&mut queue, ids, result).await?;
            }
        }
    }

    for (event, mut result) in events.into_iter().zip(results) {
        conflicts::qualify(event, &mut result);
        if !(is_absent(&result) && matches!(evidence, Evidence::InboxOnly)) {
            event.results.push(result);
        }
    }
    Ok(())
}

fn ids_of(event: &Event) -> EventIds {
    let headers: serde_json::Value = serde_json::from_str(&event.headers).unwrap_or_default();
    EventIds {
        outbox_id: event.outbox_id,
        event_id: event.event_id,
        bridged_id: headers[header::ID].as_str().map(inbox::event_uuid),
        records: event.records.clone(),
    }
}

async fn add_dead_letter(queue: &mut Queue, ids: &EventIds, result: &mut ConsumerResult) -> Result<()> {
    let found =
        queue.unselected.iter().find(|entry| entry.event.is_some_and(|id| ids.contains(id.0))).copied();
    let mut letters = queue.load(found.as_slice()).await?;
    failures::of_dead_letters(queue, &letters).for_each(|letter| result.set_dead_letter(&letter));

    // A list of failures shortens the reason.
    result.reason = letters.pop().map(|letter| letter.reason);
    Ok(())
}
