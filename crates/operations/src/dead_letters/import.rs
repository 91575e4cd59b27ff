//! Resolves a receiver's dead letters that hold their keys without being waiting events, as version 1.2.0 wrote them.
//! The blocked dead letters behind them are imported as waiting events.

use std::collections::BTreeSet;

use database::Decider;
use events::EventId;
use inbox::{Session, decisions::Action};
use messaging::{KafkaOptions, dead_letter::DeadLetter};

use super::{
    Queue, Subscription, batches,
    index::Entry,
    letter::{self, envelope, position},
    waiting_rows,
};
use crate::{
    Database, Error, Result,
    actions::{self, Kind, Outcome, Target, target::outcome},
    consumers::{access::open_inbox, decide},
    spool::hash,
};

const HELD_TOPICS: &str = "select distinct topic from dead_letter_waits where consumer = $1";

/// Selects dead letters by their keys.
type KeyFilter<'a> = &'a (dyn Fn(&Entry) -> bool + Sync);

/// Retries or skips the dead letters of a 1.2.0 receiver that hold `keys`, or any key, and imports their successors.
pub async fn decide_held_keys(
    database: &Database,
    kafka: &KafkaOptions,
    consumer: &str,
    keys: Option<&[String]>,
    action: actions::Action,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Vec<Outcome>> {
    let client = open_inbox(database).await?;
    let decision = if action == actions::Action::Discard { Action::Discard } else { Action::Redrive };
    let has_key =
        |entry: &Entry| keys.is_none_or(|keys| keys.iter().any(|key| entry.has_key(key.as_bytes())));

    let mut outcomes = Vec::new();
    for row in Session::new(&client, consumer).query(HELD_TOPICS, &[]).await? {
        let subscription = Subscription::new(database, row.try_get("topic")?, consumer);
        let mut queue = match Queue::open(&subscription, kafka).await {
            Err(Error::Kafka(messaging::Error::NoTopic(_))) => continue,
            queue => queue?,
        };

        let holds = queue.holds_without_rows().await?;
        let is_held = |entry: &Entry| !entry.is_blocked && holds.contains(&entry.first_position());
        let failed = queue.select(|entry| has_key(entry) && is_held(entry));
        for batch in Vec::from_iter(batches(&failed)) {
            let letters = queue.load(batch).await?;
            if !dry_run {
                resolve_in_database(&mut queue, decision, &letters, decider).await?;
            }
            for letter in &letters {
                let target = Target::new(Kind::DeadLetter, &queue.topic, position(&letter.received.place()));
                outcomes.push(outcome(target, Ok(decide::effect(consumer, &letter::key(letter), action))));
            }
        }

        let successors = select_successors(&mut queue, &has_key).await?;
        if !dry_run {
            import(&mut queue, &successors, decider).await?;
        }
        for entry in successors {
            let target = Target::new(Kind::DeadLetter, &queue.topic, entry.position());
            outcomes.push(outcome(target, Ok("The event follows the earlier events of its key.".to_owned())));
        }
    }
    Ok(outcomes)
}

/// For a receiver, turns the blocked dead letters of `key` into waiting events. Call it after
/// [`release`](super::release).
pub async fn import_successors(queue: &mut Queue, key: &str, decider: Decider<'_>) -> Result<()> {
    let successors = select_successors(queue, &|entry: &Entry| entry.has_key(key.as_bytes())).await?;
    import(queue, &successors, decider).await
}

pub(super) async fn import_behind_letters(
    queue: &mut Queue,
    letters: &[DeadLetter],
    decider: Decider<'_>,
) -> Result<()> {
    let keys: BTreeSet<u64> = letters.iter().map(|letter| hash(&letter.received.key)).collect();
    let successors = select_successors(queue, &|entry: &Entry| keys.contains(&entry.identity.key)).await?;
    import(queue, &successors, decider).await
}

/// Selects a receiver's blocked dead letters, up to the next one of each key that has failed itself. A dead letter
/// that the command has selected already is left to the command, and its hold keeps the order until then.
async fn select_successors(queue: &mut Queue, has_key: KeyFilter<'_>) -> Result<Vec<Entry>> {
    if !queue.is_receiver || !queue.unselected.iter().any(|entry| entry.is_blocked && has_key(entry)) {
        return Ok(Vec::new());
    }

    let holds = queue.holds_without_rows().await?;
    let mut failed_keys = BTreeSet::new();
    Ok(queue.select(|entry| {
        if !has_key(entry) || !holds.contains(&entry.first_position()) {
            return false;
        }
        let key = (entry.identity.rank.partition, entry.identity.key);
        if !entry.is_blocked {
            failed_keys.insert(key);
        }
        !failed_keys.contains(&key)
    }))
}

async fn import(queue: &mut Queue, entries: &[Entry], decider: Decider<'_>) -> Result<()> {
    for batch in Vec::from_iter(batches(entries)) {
        let letters = queue.load(batch).await?;
        resolve_in_database(queue, Action::Redrive, &letters, decider).await?;
    }
    Ok(())
}

/// Resolves a receiver's dead letters in one transaction, and sends nothing to Kafka.
pub(super) async fn resolve_in_database(
    queue: &mut Queue,
    action: Action,
    letters: &[DeadLetter],
    decider: Decider<'_>,
) -> Result<()> {
    let remaining = queue.remaining_events();
    let tx = database::session::begin(&mut queue.client).await?;
    let session = Session::new(tx.client(), &queue.consumer);

    if action == Action::Discard {
        // The id of an event with another dead letter is not stored, for the same reason as in `decisions::record`.
        let ids: BTreeSet<EventId> =
            letters.iter().filter_map(envelope).map(|event| event.event_id).collect();
        let ids: Vec<_> = ids.difference(&remaining).map(|id| id.0).collect();
        decide::store_ids(session, &ids).await?;
        waiting_rows::delete(session, &queue.event_topic, letters).await?;
    } else {
        waiting_rows::wake_or_import(session, &queue.event_topic, letters).await?;
    }

    waiting_rows::record(session, action, letters, decider).await?;
    Ok(tx.commit().await?)
}
