//! Checks that a database is the consumer's own. A decision that is stored in another inbox has no effect.

use messaging::{KafkaOptions, dead_letter::DeadLetter, group::Group};
use tokio_postgres::Client;

use super::Subscription;
use crate::{
    Error, Result,
    consumers::{access::can_read, names::consumer_names},
    ranges::whole_topic,
    verify::{Matching, compare_inbox},
};

/// The number of records before each committed offset that are compared with the inbox.
const SAMPLE_RECORDS: i64 = 1000;

/// Fails if the inbox does not know the consumer, although its group shows that it has written to its own inbox.
pub async fn refuse_foreign_inbox(subscription: &Subscription, kafka: &KafkaOptions) -> Result<()> {
    let Subscription { database, consumer, .. } = subscription;
    let mut client = database.open().await?;
    let names = consumer_names(&mut client).await?;
    if names.active.contains(consumer) || names.retired.contains(consumer) {
        return Ok(());
    }

    match has_inbox_elsewhere(&client, subscription, kafka, !names.active.is_empty()).await {
        Ok(true) => Err(Error::Invalid(format!(
            "{} is not the database of {consumer}: its group has consumed events that this inbox does not know; \
             pass the consumer's database with --url",
            database.name
        ))),
        Ok(false) => Ok(()),
        // A check that fails refuses nothing, because the ACLs may hide the group from an operator.
        Err(error) => {
            tracing::warn!(
                "cannot check that this is the database of {consumer}: {}",
                telemetry::chain(&error)
            );
            Ok(())
        }
    }
}

async fn has_inbox_elsewhere(
    client: &Client,
    subscription: &Subscription,
    kafka: &KafkaOptions,
    has_other_consumers: bool,
) -> Result<bool> {
    let group = Group::new(kafka, &subscription.consumer)?;
    let topics = std::slice::from_ref(&subscription.topic);
    if can_read(client, "inbox_offsets").await? && group.is_tracked(topics).await? {
        return Ok(true);
    }
    // An empty inbox proves nothing, because a consumer may ignore events without storing their ids.
    if !has_other_consumers {
        return Ok(false);
    }

    let to = group.committed(topics).await?.offsets;
    let from = group.starts(topics).await?.zip(&to, |start, end| start.max(end - SAMPLE_RECORDS));
    Ok(!compare_inbox(client, kafka, subscription, &Matching::default(), &from, &to)
        .await?
        .missing
        .is_empty())
}

/// Returns the consumer to which the dead letter topic `topic` belongs, if one of its first records proves that. The
/// name alone is ambiguous, because the names of topics and of consumers can contain dots.
pub async fn owner(kafka: &KafkaOptions, topic: &str) -> Result<Option<String>> {
    let records = whole_topic(kafka, topic).await?.next_batch().await?.unwrap_or_default();
    let mut letters = records.into_iter().filter_map(DeadLetter::read);
    Ok(letters.find(DeadLetter::names_its_topic).map(|letter| letter.consumer))
}
