//! Finds an event's outcome at each consumer.

use events::header;
use messaging::KafkaOptions;
use tokio_postgres::types::Type;

use super::{Event, Verdict};
use crate::{
    Databases, Result,
    dead_letters::{self, Queue},
};

/// Returns a row if an event is in a consumer's inbox. Discarding a dead letter also adds its event to the inbox, so
/// the `discarded` column distinguishes a discarded event from an applied one.
const IN_INBOX: &str = "
    select exists (select from dead_letter_decisions
                    where topic = $4 and origin = any ($5) and action = 'discard') as discarded
      from processed_outbox_ids where outbox_id = $1 and event_id = $2 and consumer = $3 limit 1";

pub(super) async fn add(databases: &Databases, kafka: &KafkaOptions, events: &mut [Event]) -> Result<()> {
    for subscription in dead_letters::all_subscriptions(databases, kafka).await? {
        if events.iter().all(|event| event.topic != subscription.topic) {
            continue;
        }
        let (client, mut queue) = (subscription.database.open().await?, None);
        for event in events.iter_mut().filter(|event| event.topic == subscription.topic) {
            let stored = client
                .query_typed(
                    IN_INBOX,
                    &[
                        (&event.outbox_id, Type::INT8),
                        (&event.event_id, Type::UUID),
                        (&subscription.consumer, Type::TEXT),
                        (&subscription.dead_letter_topic(), Type::TEXT),
                        (&event.records, Type::TEXT_ARRAY),
                    ],
                )
                .await?;
            if stored.is_empty() && queue.is_none() {
                queue = Some(Queue::read_bounded(&subscription, kafka).await?);
            }
            let (outcome, reason) =
                match (stored.first(), queue.as_ref().and_then(|queue| failure(queue, event))) {
                    (Some(row), _) if row.try_get("discarded")? => ("discarded", None),
                    (Some(_), _) if event.records.is_empty() => ("applied or discarded", None),
                    (Some(_), _) => ("applied", None),
                    (None, Some(reason)) => ("dead-lettered", Some(reason)),
                    (None, None) => ("not applied", None),
                };
            event.verdicts.push(Verdict { consumer: subscription.consumer.clone(), outcome, reason });
        }
    }
    Ok(())
}

fn failure(queue: &Queue, event: &Event) -> Option<String> {
    let id = event.event_id.to_string();
    let found = queue.letters.iter().find(|letter| letter.received.header(header::EVENT_ID) == Some(&id))?;
    Some(found.reason.clone())
}
