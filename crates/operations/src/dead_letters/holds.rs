//! Releases a key that is held by a dead letter which no longer exists, or whose event is applied.

use database::Decider;
use events::Place;
use inbox::{Session, holds::original_offset};
use messaging::dead_letter::DeadLetter;

use super::{Queue, index::Position, letter::envelope};
use crate::{Result, ranges::whole_topic, verify::inbox::NumberedIds};

/// Finds the dead letters that still block `aggregate` although Kafka has deleted them, or the consumer has applied
/// their events. Returns the positions of their original records in the event topic.
pub async fn expired_holds(queue: &Queue, aggregate: &str) -> Result<Vec<Place>> {
    let mut expired =
        inbox::decisions::blocking_positions(&queue.client, &queue.consumer, &queue.event_topic, aggregate)
            .await?;
    // A waiting event has its own copy of the record, so it cannot expire.
    if queue.is_receiver {
        let holds = queue.holds_without_rows().await?;
        expired
            .retain(|place| holds.contains(&Position { partition: place.partition, offset: place.offset }));
    }

    // Read the dead letter topic after the inbox, and include dead letters that were already redriven. Otherwise a
    // dead letter could appear to be deleted from Kafka while its redrive is in progress.
    let mut reader = whole_topic(&queue.kafka, &queue.topic).await?;
    while let Some(records) = reader.next_batch().await? {
        let letters = Vec::from_iter(records.into_iter().filter_map(DeadLetter::read));
        let mut ids = NumberedIds::default();
        for (number, letter) in (0..).zip(&letters) {
            if let Some(event) = envelope(letter) {
                ids.push(number, letter.received.outbox_id(), event.event_id.0);
            }
        }

        // A consumer that holds no keys leaves the hold behind when it applies a redriven event.
        let applied = ids.in_inbox(Session::new(&queue.client, &queue.consumer)).await?;
        for (_, letter) in (0..).zip(&letters).filter(|(number, _)| !applied.contains(number)) {
            expired.retain(|hold| {
                letter.first_place != Place { offset: original_offset(hold.offset), ..hold.clone() }
            });
        }
    }
    Ok(expired)
}

/// Stops an expired dead letter from blocking its aggregate. A dead letter is expired if Kafka has deleted it.
/// `position` is one of the positions that [`expired_holds`] returns.
pub async fn release(queue: &Queue, position: &Place, decider: Decider<'_>) -> Result<()> {
    Ok(inbox::decisions::release(&queue.client, &queue.consumer, position, decider).await?)
}
