//! Redrives or discards dead letters, and stores that decision in the consumer's database.

use database::Decider;
use inbox::{Session, decisions::Action};
use messaging::dead_letter::DeadLetter;

use super::{
    Queue,
    import::{import_behind_letters, resolve_in_database},
    letter::envelope,
    waiting_rows,
};
use crate::{Error, Result, error::Context, ranges::TIMEOUT};

/// Sends `letters` back to the subscription's topic. After Kafka acknowledges a record, the consumer's database
/// stores the redrive. A receiver also retries their waiting events, and then the events behind them.
pub async fn redrive(queue: &mut Queue, letters: &[DeadLetter], decider: Decider<'_>) -> Result<()> {
    queue.mark_resolved().await?;

    // Import before sending. A later import could block a key again after a replica has applied the copy.
    if queue.is_receiver {
        let tx = database::session::begin(&mut queue.client).await?;
        waiting_rows::wake_or_import(Session::new(tx.client(), &queue.consumer), &queue.event_topic, letters)
            .await?;
        tx.commit().await?;
    }

    let outcome = messaging::dead_letter::redrive(&queue.kafka, &queue.event_topic, letters, TIMEOUT).await?;
    let with_acks = letters.iter().zip(&outcome.acks);
    let sent: Vec<_> = with_acks.filter_map(|(letter, ack)| ack.is_some().then_some(letter)).collect();
    record(queue, Action::Redrive, &sent, decider).await?;
    if sent.len() < letters.len() {
        let (sent, all, why) = (sent.len(), letters.len(), outcome.why().unwrap_or_default());
        return Err(Error::Unfinished(format!(
            "redrive stopped after {sent} of {all} records: {why}; run the command again for the rest"
        )));
    }
    import_behind_letters(queue, letters, decider).await
}

/// Discards the events permanently, and unblocks their aggregates.
pub async fn discard(queue: &mut Queue, letters: &[DeadLetter], decider: Decider<'_>) -> Result<()> {
    queue.mark_resolved().await?;
    if !queue.is_receiver {
        return record(queue, Action::Discard, &letters.iter().collect::<Vec<_>>(), decider).await;
    }

    resolve_in_database(queue, Action::Discard, letters, decider).await?;
    import_behind_letters(queue, letters, decider).await
}

async fn record(
    queue: &mut Queue,
    action: Action,
    letters: &[&DeadLetter],
    decider: Decider<'_>,
) -> Result<()> {
    let remaining = queue.remaining_events();
    for letter in letters {
        // An event that was published twice may have a second dead letter. In that case, do not pass the event's
        // envelope to `record_decision`. Otherwise a discard would add the event to the inbox, and the consumer
        // would skip a redrive of the second dead letter as a duplicate.
        let event = envelope(letter).filter(|event| !remaining.contains(&event.event_id));
        let place = letter.received.place();
        // A header that names another topic must not unblock an aggregate there.
        let first_place = if letter.origin.topic == queue.event_topic { &letter.first_place } else { &place };
        let letter = inbox::decisions::DeadLetter {
            place: &place,
            origin: &letter.origin,
            first_place,
            event: event.as_ref(),
        };
        inbox::decisions::record_decision(&mut queue.client, &queue.consumer, action, letter, decider)
            .await
            .context("failed to record the decision")?;
    }
    Ok(())
}
