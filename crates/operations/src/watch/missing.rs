//! Resolves the events that a watched consumer has skipped.

use std::collections::BTreeSet;

use database::Decider;
use inbox::{
    Session, escape_text,
    watches::{self, MissingEvent, Registration},
};
use messaging::KafkaOptions;
use tokio_postgres::types::Type;
use uuid::Uuid;

use crate::{
    Database, Error, Result,
    actions::{Kind, Outcome, Target, target::outcome},
    consumers::{access::open_inbox, decide::store_ids},
    dead_letters::{Subscription, index},
};

const RECORD_SKIP: &str = "
    insert into inbox_decisions (consumer, action, subject, event_id, by_whom, why)
    values ($1, 'skip', $2, $3, $4, $5)";

fn subscriptions(database: &Database, registration: &Registration) -> Vec<Subscription> {
    let subscription = |topic: &String| Subscription::new(database, topic, &registration.consumer);
    registration.topics.iter().map(subscription).collect()
}

/// Returns an empty index if the dead letter topic has been deleted.
async fn read_letters(
    session: Session<'_>,
    kafka: &KafkaOptions,
    subscription: &Subscription,
) -> Result<index::Index> {
    match index::read(session.client, kafka, subscription).await {
        Err(Error::Kafka(messaging::Error::NoTopic(_))) => Ok(index::Index::default()),
        read => read,
    }
}

/// Forgets the skipped events that are in the inbox now. It first stores that their dead letters are resolved, or those
/// would return once the ids are pruned.
pub(crate) async fn forget_resolved(
    session: Session<'_>,
    database: &Database,
    kafka: &KafkaOptions,
    registration: &Registration,
) -> Result<()> {
    let resolved = watches::resolved_events(session).await?;
    if resolved.is_empty() {
        return Ok(());
    }

    let why = format!("the event is in the inbox of {}", session.consumer);
    for subscription in subscriptions(database, registration) {
        let topic = subscription.dead_letter_topic();
        for healed in read_letters(session, kafka, &subscription).await?.healed {
            healed.record(session.client, &topic, Decider { who: "console", why: &why }).await?;
        }
    }
    Ok(watches::forget(session, &resolved).await?)
}

/// Returns the ids of the events that have an unresolved dead letter.
pub async fn events_with_letters(
    session: Session<'_>,
    database: &Database,
    kafka: &KafkaOptions,
    registration: &Registration,
) -> Result<BTreeSet<Uuid>> {
    let mut ids = BTreeSet::new();
    for subscription in subscriptions(database, registration) {
        let letters = read_letters(session, kafka, &subscription).await?.unresolved;
        ids.extend(letters.iter().filter_map(|entry| entry.event).map(|id| id.0));
    }
    Ok(ids)
}

/// Gives up the missing events of `keys`, or all of them. Their ids in the inbox also resolve their dead letters.
pub async fn discard_missing(
    database: &Database,
    consumer: &str,
    keys: Option<&[String]>,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Vec<Outcome>> {
    let mut client = open_inbox(database).await?;
    let tx = database::session::begin(&mut client).await?;
    let session = Session::new(tx.client(), consumer);
    let mut events = watches::missing_events(session).await?;
    events.retain(|event| keys.is_none_or(|keys| keys.iter().any(|key| key.as_bytes() == event.key)));

    if !dry_run {
        let stored = store_ids(session, &Vec::from_iter(events.iter().map(|event| event.id))).await?;
        events.retain(|event| stored.contains(&event.id));
        for MissingEvent { place, id, key, .. } in &events {
            let subject = escape_text(&format!("{place}, {}", String::from_utf8_lossy(key)));
            let values = [
                (&subject as _, Type::TEXT),
                (id as _, Type::UUID),
                (&decider.who as _, Type::TEXT),
                (&decider.why as _, Type::TEXT),
            ];
            session.query(RECORD_SKIP, &values).await?;
        }
    }
    tx.commit().await?;

    let describe = |event: &MissingEvent| {
        let effect =
            format!("{consumer} never applies this event of {}.", String::from_utf8_lossy(&event.key));
        outcome(Target::new(Kind::WaitingEvent, &database.name, &event.place), Ok(effect))
    };
    Ok(events.iter().map(describe).collect())
}
