//! Checks the targets of an action, and applies it to each of them.

use std::collections::{BTreeMap, BTreeSet};

use database::Decider;
use events::EventId;
use messaging::{KafkaOptions, dead_letter::DeadLetter};
use outbox::admin::{Selection, superseded_topics};

use super::target::{Action, Kind, Outcome, Target, outcome};
use crate::{
    Database, Databases, Error, Result, compaction,
    consumers::decide::{self, WaitingSelection, decide_waiting},
    dead_letters::{
        self, Entry, Filter, Queue, Subscription, batches,
        index::REDRIVE_BATCH,
        letter::{self, envelope},
        position,
    },
    pruning,
};

/// The maximum number of targets in one action.
const MAX_TARGETS: usize = REDRIVE_BATCH;

const NOT_FAILED: &str = "The row is neither parked nor retrying.";

enum Source {
    Outbox(Database, BTreeSet<i64>),
    Topic(Subscription, BTreeSet<String>),
    Inbox(Database, Vec<i64>),
}

/// Applies `action` to each of `targets`. With `dry_run`, nothing is changed.
///
/// All targets are checked before the first change. If a server fails later, the earlier targets stay changed.
/// Repeating a redrive or a discard is harmless, and repeating a republish only causes duplicates.
pub async fn perform(
    databases: &Databases,
    kafka: &KafkaOptions,
    action: Action,
    targets: &[Target],
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Vec<Outcome>> {
    let mut outcomes = Vec::new();
    for source in resolve(databases, kafka, action, targets).await? {
        if let Source::Outbox(database, ids) = &source
            && let Some(why) = row_refusal(database, kafka, ids, action).await?
        {
            outcomes
                .extend(ids.iter().map(|id| outcome(Target::new(Kind::Row, &database.name, id), Err(&why))));
            continue;
        }
        outcomes.extend(match (source, action) {
            (Source::Outbox(database, ids), Action::Republish) => {
                republish(&database, ids, decider, dry_run).await?
            }
            (Source::Outbox(database, ids), _) => {
                decide_rows(&database, ids, action, decider, dry_run).await?
            }
            (Source::Inbox(database, ids), _) => {
                let selection = WaitingSelection { ids: Some(&ids), ..WaitingSelection::default() };
                decide_waiting(&database, selection, action, decider, dry_run).await?
            }
            (Source::Topic(subscription, positions), _) => {
                let queue = Queue::open(&subscription, kafka).await?;
                decide_dead_letters(queue, positions, action, decider, dry_run).await?
            }
        });
    }
    Ok(outcomes)
}

/// Redrives failed rows to `topic` instead of their own topics.
pub async fn reroute(
    databases: &Databases,
    kafka: &KafkaOptions,
    topic: &str,
    targets: &[Target],
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Vec<Outcome>> {
    if !events::topic::is_name(topic) || targets.iter().any(|target| target.kind != Kind::Row) {
        return Err(Error::Invalid(
            "topic: must be a valid name, and applies only to outbox rows".to_owned(),
        ));
    }
    let mut outcomes = Vec::new();
    for source in resolve(databases, kafka, Action::Redrive, targets).await? {
        let Source::Outbox(database, ids) = source else { continue };
        let mut client = database.open().await?;
        let ids = Vec::from_iter(ids);
        if let Some(why) = refusal(compaction::reroute_objection(&client, kafka, &ids, topic).await?) {
            return Err(Error::Invalid(why));
        }
        for id in ids {
            let effect = match outbox::admin::reroute(&mut client, topic, id, decider, dry_run).await {
                Ok(row) => Ok(format!(
                    "{} of {} is sent to {topic} instead of {}.",
                    row.event_type, row.aggregate_id, row.topic
                )),
                Err(outbox::Error::NotParked(_)) => Err(NOT_FAILED),
                Err(error) => return Err(error.into()),
            };
            outcomes.push(outcome(Target::new(Kind::Row, &database.name, id), effect));
        }
    }
    Ok(outcomes)
}

/// Checks the targets, and groups them by their source.
async fn resolve(
    databases: &Databases,
    kafka: &KafkaOptions,
    action: Action,
    targets: &[Target],
) -> Result<Vec<Source>> {
    let invalid = |why: &str| Error::Invalid(why.to_owned());
    if !(1..=MAX_TARGETS).contains(&targets.len()) {
        return Err(invalid(&format!("targets: select from 1 to {MAX_TARGETS} events")));
    }
    let mut grouped = BTreeMap::<_, BTreeSet<String>>::new();
    for Target { kind, source, id } in targets {
        grouped.entry((*kind, source.as_str())).or_default().insert(id.clone());
    }
    let subscriptions = match targets.iter().any(|target| target.kind == Kind::DeadLetter) {
        true if action == Action::Republish => {
            return Err(invalid("action: a dead letter cannot be republished"));
        }
        // Every database must be readable, because any of them could hold another inbox of the same consumer.
        true => {
            dead_letters::subscriptions(databases, &dead_letters::topics(kafka).await?, Filter::default())
                .await?
        }
        false => Vec::new(),
    };
    let resolve_one = |((kind, source), ids): ((Kind, &str), BTreeSet<String>)| match kind {
        Kind::Row => {
            let ids: Option<_> = ids.iter().map(|id| id.parse().ok()).collect();
            let ids = ids.ok_or_else(|| invalid("id: must be an outbox id"))?;
            Ok(Source::Outbox(databases.select(Some(source), "source")?, ids))
        }
        Kind::WaitingEvent if action == Action::Republish => {
            Err(invalid("action: a waiting event cannot be republished"))
        }
        Kind::WaitingEvent => {
            let ids: Option<Vec<i64>> = ids.iter().map(|id| id.parse().ok()).collect();
            let ids = ids.ok_or_else(|| invalid("id: must be the id of a waiting event"))?;
            Ok(Source::Inbox(databases.select(Some(source), "source")?, ids))
        }
        Kind::DeadLetter => {
            let mut owners = subscriptions.iter().filter(|one| one.dead_letter_topic() == source);
            match (owners.next(), owners.next()) {
                (Some(subscription), None) => Ok(Source::Topic(subscription.clone(), ids)),
                (None, _) => Err(invalid("source: must be a dead letter topic")),
                _ => Err(invalid(
                    "source: its consumer has several inboxes; run `brewctl dlq` on the right one",
                )),
            }
        }
    };
    let sources = grouped.into_iter().map(resolve_one).collect::<Result<Vec<Source>>>()?;

    for source in &sources {
        if let Source::Outbox(database, ids) = source {
            refuse_reused_ids(database, ids, action).await?;
        }
    }
    Ok(sources)
}

/// Fails if `action` would apply to a row whose id a newer row has too. A target has only the id, so the operator may
/// have selected either row.
async fn refuse_reused_ids(database: &Database, ids: &BTreeSet<i64>, action: Action) -> Result<()> {
    let reused = "
        select id from outbox older
         where id = any ($1) and case when $2 then published_at is not null else parked_at is not null or held end
           and exists (select from outbox newer where newer.id = older.id and newer.created_at > older.created_at)
         limit 1";
    let client = database.open_outbox().await?;
    let ids = Vec::from_iter(ids);
    let is_republish = action == Action::Republish;

    match client.query_opt(reused, &[&ids, &is_republish]).await? {
        Some(row) => Err(Error::Invalid(outbox::Error::AmbiguousId(row.try_get("id")?).to_string())),
        None => Ok(()),
    }
}

/// Returns why only `brewctl`, with a flag, may apply `action` to the rows `ids`.
async fn row_refusal(
    database: &Database,
    kafka: &KafkaOptions,
    ids: &BTreeSet<i64>,
    action: Action,
) -> Result<Option<String>> {
    if action == Action::Discard {
        return Ok(None);
    }
    let client = database.open().await?;
    let selection = Selection { ids: Some(ids.iter().copied().collect()), ..Selection::default() };

    if action == Action::Republish
        && let Some(why) = pruning::republish_objection(&client, &selection).await?
    {
        return Ok(Some(format!(
            "Refused: {why}. Select newer rows, or run `brewctl outbox republish` with --even-if-pruned."
        )));
    }
    let topics = superseded_topics(&client, &selection).await?;
    Ok(refusal(compaction::objection(kafka, &topics).await))
}

fn refusal(objection: Option<String>) -> Option<String> {
    objection
        .map(|why| format!("Refused: {why}. Select the key's newer events too, or run brewctl with --force."))
}

async fn decide_rows(
    database: &Database,
    ids: BTreeSet<i64>,
    action: Action,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Vec<Outcome>> {
    let (mut client, mut outcomes) = (database.open().await?, Vec::new());
    let decision = if action == Action::Discard {
        outbox::admin::Action::Discard
    } else {
        outbox::admin::Action::Redrive
    };
    for id in ids {
        // A dry run only reads the row. `outbox::admin::decide` would lock its shard, which makes a publisher wait.
        let decided = match dry_run {
            true => {
                let next = outbox::admin::parked(&client, id.saturating_sub(1), 1).await?.pop();
                next.filter(|row| row.outbox_id == id).ok_or(outbox::Error::NotParked(id))
            }
            false => outbox::admin::decide(&mut client, decision, id, decider, false).await,
        };
        let effect = match decided {
            Ok(outbox::admin::Parked { event_type, aggregate_id, topic, behind, .. }) => {
                let (fate, others) = match action {
                    Action::Discard => ("is never sent", "go ahead without it"),
                    _ => ("is sent again", "follow once Kafka accepts it"),
                };
                let others =
                    if behind > 0 { format!(" {behind} waiting row(s) {others}.") } else { String::new() };
                Ok(format!("{event_type} of {aggregate_id} {fate} to {topic}.{others}"))
            }
            Err(outbox::Error::NotParked(_)) => Err(NOT_FAILED),
            Err(error) => return Err(error.into()),
        };
        outcomes.push(outcome(Target::new(Kind::Row, &database.name, id), effect));
    }
    Ok(outcomes)
}

async fn republish(
    database: &Database,
    ids: BTreeSet<i64>,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Vec<Outcome>> {
    let (mut client, mut effects) = (database.open().await?, BTreeMap::<i64, String>::new());
    let published = "
        select id, format('%s of %s is sent again to %s, after any later events of that aggregate.',
                          coalesce(event_type, payload ->> 'type', 'unknown'), aggregate_id, topic) as effect
          from outbox where id = any ($1) and published_at is not null";
    for row in client.query(published, &[&Vec::from_iter(&ids)]).await? {
        effects.insert(row.try_get("id")?, row.try_get("effect")?);
    }
    if !dry_run && !effects.is_empty() {
        let selection = Selection { ids: Some(effects.keys().copied().collect()), ..Selection::default() };
        outbox::admin::republish(&mut client, &selection, decider).await?;
    }
    let describe = |id| {
        outcome(
            Target::new(Kind::Row, &database.name, id),
            effects.remove(&id).ok_or("The row is not published."),
        )
    };
    Ok(ids.into_iter().map(describe).collect())
}

async fn decide_dead_letters(
    mut queue: Queue,
    mut positions: BTreeSet<String>,
    action: Action,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Vec<Outcome>> {
    let entries = queue.select(|entry| positions.contains(&entry.position()));
    let topic = queue.topic.clone();
    let target = |id: &String| Target::new(Kind::DeadLetter, &topic, id);
    if action == Action::Redrive
        && let Some(why) = redrive_refusal(&queue, &entries).await?
    {
        return Ok(positions.iter().map(|id| outcome(target(id), Err(&why))).collect());
    }

    let remaining = queue.remaining_events();
    let mut outcomes = Vec::new();
    for batch in Vec::from_iter(batches(&entries)) {
        let letters = queue.load(batch).await?;
        for letter in &letters {
            let effect = effect_on(letter, action, &queue, &remaining);
            let id = position(&letter.received.place());
            positions.remove(&id);
            outcomes.push(outcome(target(&id), Ok(effect)));
        }
        match action {
            _ if dry_run => {}
            Action::Discard => dead_letters::discard(&mut queue, &letters, decider).await?,
            _ => dead_letters::redrive(&mut queue, &letters, decider).await?,
        }
    }
    outcomes.extend(
        positions.iter().map(|id| outcome(target(id), Err("No unresolved dead letter has this position."))),
    );
    Ok(outcomes)
}

async fn redrive_refusal(queue: &Queue, entries: &[Entry]) -> Result<Option<String>> {
    let needs = |flag: &str, objection: String| {
        format!("Refused: {objection}. If that is harmless, `brewctl dlq list` offers a redrive with {flag}.")
    };

    if let Some(why) = refusal(dead_letters::compaction_objection(queue, entries).await?) {
        return Ok(Some(why));
    }
    if let Some(objection) = dead_letters::order_objection(queue, entries).await? {
        return Ok(Some(needs("--out-of-order", objection)));
    }
    let objection = dead_letters::pruning_objection(queue, entries).await?;
    Ok(objection.map(|objection| needs("--even-if-pruned", objection)))
}

fn effect_on(letter: &DeadLetter, action: Action, queue: &Queue, remaining: &BTreeSet<EventId>) -> String {
    let key = letter::key(letter);
    let Queue { consumer, event_topic: topic, .. } = queue;
    match action {
        Action::Discard if envelope(letter).is_some_and(|event| remaining.contains(&event.event_id)) => {
            format!(
                "This copy of an event of {key} is dropped. Another dead letter still holds the same event."
            )
        }
        Action::Discard if queue.is_receiver => decide::effect(consumer, &key, action),
        Action::Discard => format!("{consumer} never applies this event of {key}."),
        _ if queue.waiting_count(&key) > 0 && queue.has_unselected_before(letter) => format!(
            "The event of {key} is sent back to {topic}, but {}. An earlier dead letter of {key} is not selected.",
            if queue.is_receiver { "waits" } else { "fails again" }
        ),
        _ => format!("The event of {key} is sent back to {topic}, and {consumer} tries it again."),
    }
}
