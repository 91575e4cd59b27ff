//! Finds an event's outcome at each consumer.

use std::collections::BTreeSet;

use events::{header, topic};
use inbox::internal::Session;
use messaging::KafkaOptions;
use tokio_postgres::types::Type;

use super::{Event, Verdict};
use crate::{
    Databases, Error, Result,
    consumers::{can_read, has_receiver_tables},
    dead_letters::{self, Discovery, Queue, Subscription},
    error::Context,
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

/// Returns a row if an event is in a consumer's inbox. An inbox row identifies its event in one of two ways: by both
/// the outbox id and the event id, or by an event id alone.
///
/// A discard also adds its event to the inbox. The event was `discarded` if a decision names one of its records, or has
/// exactly the time of the inbox row. Version 1.0.0 stored a slightly later time. The event therefore
/// `may_be_discarded` if a decision about its partition follows within five seconds, and matches no inbox row exactly.
const IN_INBOX: &str = "
    select exists (select from dead_letter_decisions
                    where topic = $4 and action = 'discard' and (origin = any ($5) or at = processed_at)) as discarded,
           exists (select from dead_letter_decisions
                    where topic = $4 and action = 'discard'
                      and at between processed_at and processed_at + interval '5 seconds'
                      and not exists (select from processed_outbox_ids other
                                       where consumer = $3 and other.processed_at = at)
                      and (cardinality($5) = 0 or starts_with(origin, regexp_replace($5[1], '[0-9]+$', ''))))
               as may_be_discarded
      from processed_outbox_ids
     where (outbox_id = $1 and event_id = $2 or outbox_id = 0 and source = '' and event_id in ($2, $6))
       and consumer = $3
     limit 1";

const WAITING: &str = "
    select dead_letter_offset is not null as has_dead_letter,
           coalesce(last_error, 'queued behind the earlier events of its key') as reason
      from inbox_waiting where event_id = any ($2) and (consumer = $1) is true
     order by generation, record_offset limit 1";

/// A skip has exactly the time of the inbox row that it stored.
const SKIPPED: &str = "
    select format('%s: %s', by_whom, why) as reason
      from inbox_decisions join processed_outbox_ids using (consumer, event_id)
     where (consumer, action, outbox_id, source, at) = ($1, 'skip', 0, '', processed_at) and event_id = any ($2)
     limit 1";

/// Adds each consumer's outcome to `events`. Returns the reasons why databases or consumers were skipped.
pub(super) async fn add(
    databases: &Databases,
    kafka: &KafkaOptions,
    events: &mut [Event],
) -> Result<Vec<Error>> {
    let Discovery { subscriptions, inboxes, mut errors } =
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
            let subscription = Subscription { database: database.clone(), topic, consumer: consumer.clone() };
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
    if events.iter().all(|event| event.topic != subscription.topic) {
        return Ok(());
    }
    let (client, mut queue) = (subscription.database.open().await?, None);
    let session = Session::new(&client, &subscription.consumer);
    let is_migrated = has_receiver_tables(&client).await? && can_read(&client, "inbox_decisions").await?;

    for event in events.iter_mut().filter(|event| event.topic == subscription.topic) {
        // A bridge is a trigger that copies events from an application's own outbox table to Brew's. For a copied
        // event, the `id` header holds the id from the application's table. The consumer may have stored that id
        // instead of Brew's event id.
        let headers: serde_json::Value = serde_json::from_str(&event.headers).unwrap_or_default();
        let bridged_id = headers[header::ID].as_str().map(inbox::event_uuid);
        let ids = [Some(event.event_id), bridged_id];

        let mut waiting = None;
        let mut skipped = None;
        if is_migrated {
            waiting = session.query(WAITING, &[(&ids.as_slice(), Type::UUID_ARRAY)]).await?.pop();
            skipped = session.query(SKIPPED, &[(&ids.as_slice(), Type::UUID_ARRAY)]).await?.pop();
        }
        let stored = client
            .query_typed(
                IN_INBOX,
                &[
                    (&event.outbox_id, Type::INT8),
                    (&event.event_id, Type::UUID),
                    (&subscription.consumer, Type::TEXT),
                    (&subscription.dead_letter_topic(), Type::TEXT),
                    (&event.records, Type::TEXT_ARRAY),
                    (&bridged_id, Type::UUID),
                ],
            )
            .await?;

        let consumer = subscription.consumer.clone();
        if let Some(row) = skipped {
            event.verdicts.push(Verdict { consumer, outcome: "skipped", reason: row.try_get("reason")? });
            continue;
        }
        if let Some(row) = waiting.filter(|_| stored.is_empty()) {
            let outcome = if row.try_get("has_dead_letter")? { "dead-lettered" } else { "waiting" };
            event.verdicts.push(Verdict { consumer, outcome, reason: row.try_get("reason")? });
            continue;
        }

        if let (Evidence::DeadLetters(kafka), [], None) = (evidence, stored.as_slice(), &queue) {
            queue = Some(Queue::open(subscription, kafka).await?);
        }
        let failure = match queue.as_mut().filter(|_| stored.is_empty()) {
            Some(queue) => failure(queue, ids).await?,
            None => None,
        };
        let (outcome, reason) = match (stored.first(), failure) {
            (Some(row), _) if row.try_get("discarded")? => ("discarded", None),
            (Some(row), _) if row.try_get("may_be_discarded")? => ("applied or discarded", None),
            (Some(_), _) => ("applied", None),
            (None, Some(reason)) => ("dead-lettered", Some(reason)),
            (None, None) if matches!(evidence, Evidence::InboxOnly) => continue,
            (None, None) => ("not applied", None),
        };
        event.verdicts.push(Verdict { consumer, outcome, reason });
    }
    Ok(())
}

async fn failure(queue: &mut Queue, ids: [Option<uuid::Uuid>; 2]) -> Result<Option<String>> {
    let found =
        queue.unread.iter().find(|entry| entry.event.is_some_and(|id| ids.contains(&Some(id.0)))).copied();
    Ok(queue.load(found.as_slice()).await?.pop().map(|letter| letter.reason))
}
