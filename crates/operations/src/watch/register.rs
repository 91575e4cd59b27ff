//! Registers a consumer, so that the console checks it.

use std::time::Duration;

use database::Decider;
use events::Place;
use inbox::{
    Session,
    watches::{self, Registration},
};
use messaging::{KafkaOptions, Offsets, admin, group::Group};
use tokio_postgres::{Client, types::Type};

use super::{
    cursors::{self, Change, Cursor, committed},
    survey::{Logs, survey},
};
use crate::{
    Database, Error, Result,
    consumers::{
        access::{can_read, is_receiver},
        control::audit,
    },
    dead_letters::Subscription,
    error::Context,
    topics::{self, PARTITIONS, TopicNames},
    verify::{Matching, compare_inbox, inbox::oldest_id_time},
};

/// The number of records before each committed offset that are compared at a registration.
const SAMPLE_RECORDS: i64 = 2500;
const KAFKA_TIMEOUT: Duration = Duration::from_secs(10);

const EARLIER_LOSS: &str =
    "events from before the registration are missing; `brewctl inbox verify --since TIME` lists them";

const REGISTER: &str = "
    with removed as (delete from inbox_cursors where consumer = $1 and topic <> all ($3))
    insert into inbox_watches (consumer, consumer_group, topics, id_header, ignored_types, delay_ms, ignored_topics)
    values ($1, $2, $3, $4, $5, $6, $7)
        on conflict (consumer) do update
       set (consumer_group, topics, id_header, ignored_types, delay_ms, ignored_topics) = ($2, $3, $4, $5, $6, $7)";

/// How a new watch treats an inbox that has no id of the consumer, although its group has passed events.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum EmptyInbox {
    /// It may be the wrong database, where every applied event would look skipped.
    Refuse,
    /// The consumer has just adopted the inbox.
    Accept,
}

/// Creates or replaces a watch, and returns warnings for the operator. No existing cursor moves.
pub async fn register_watch(
    database: &Database,
    kafka: &KafkaOptions,
    registration: &Registration,
    empty_inbox: EmptyInbox,
    decider: Decider<'_>,
) -> Result<Vec<String>> {
    let Registration { consumer, group: group_name, topics, .. } = registration;
    let mut client = database.open().await?;
    if !can_read(&client, "inbox_watches").await? {
        return Err(Error::Invalid(format!(
            "cannot read inbox_watches in {}; check the URL, or run `brewctl migrate --inbox --no-outbox` with \
             --operator-role",
            database.name
        )));
    }

    let session = Session::new(&client, consumer);
    let group = Group::new(kafka, group_name)?;
    let logs = survey(&group, topics).await?;
    if is_receiver(session).await? || group.is_tracked(topics).await? {
        return Err(Error::Invalid(format!(
            "{consumer} stores its offsets in its database, and needs no watch"
        )));
    }

    let earlier = watches::find(session).await?.map(|watch| watch.registration);
    let has_ids = oldest_id_time(session).await?.is_some();
    let mut losses = None;
    if earlier.as_ref() != Some(registration) {
        let sample = compare_sample(&client, database, kafka, registration, &logs).await?;
        let may_be_empty = empty_inbox == EmptyInbox::Accept || earlier.is_some();
        sample.check(database, registration, has_ids, may_be_empty)?;
        losses = Some(sample.losses);
    }

    create_dead_letter_topics(kafka, registration).await?;
    if let Some(losses) = losses {
        store(&mut client, registration, &logs, &losses, decider).await?;
    }

    let mut warnings = Vec::new();
    if logs.values().all(|log| committed(log).is_none()) {
        warnings.push(format!(
            "the group {group_name} has no offsets; check --group, unless the consumer is new"
        ));
    } else if !has_ids {
        warnings.push(format!(
            "the inbox has no id of {consumer}; check --of, unless it has just adopted the inbox"
        ));
    }
    Ok(warnings)
}

/// The result of comparing the newest records that the group has passed.
#[derive(Default)]
struct Sample {
    applied: u64,
    missing: usize,
    /// The positions of the events that are missing after an applied one.
    losses: Vec<Place>,
}

impl Sample {
    /// Fails if every event would seem to be missing.
    fn check(
        &self,
        database: &Database,
        registration: &Registration,
        has_ids: bool,
        may_be_empty: bool,
    ) -> Result<()> {
        let Registration { consumer, id_header, .. } = registration;
        let Self { applied, missing, .. } = self;
        if *applied > 0 || *missing == 0 || !has_ids && may_be_empty {
            return Ok(());
        }

        Err(Error::Invalid(if has_ids {
            format!(
                "the inbox of {consumer} has none of the last {missing} event(s) that its group has passed; the \
                 consumer must pass the unchanged header {id_header} to inbox_accept, and use only this inbox"
            )
        } else {
            format!(
                "the inbox in {} has no id of {consumer}, although its group has passed events; pass the consumer's \
                 database with --url, or --new-inbox if it has just adopted this inbox",
                database.name
            )
        }))
    }
}

async fn compare_sample(
    client: &Client,
    database: &Database,
    kafka: &KafkaOptions,
    registration: &Registration,
    logs: &Logs,
) -> Result<Sample> {
    let Registration { consumer, topics, id_header, .. } = registration;
    let starts: Offsets =
        logs.iter().map(|(name, log)| (name.topic.as_str(), name.partition, log.start)).collect();
    let passed = logs
        .iter()
        .filter_map(|(name, log)| Some((name.topic.as_str(), name.partition, committed(log)?.min(log.end))));
    let to: Offsets = passed.collect();
    let from = to.zip(&starts, |end, start| start.max(end - SAMPLE_RECORDS));

    let mut sample = Sample::default();
    for topic in topics {
        let subscription = Subscription::new(database, topic, consumer);
        let found =
            compare_inbox(client, kafka, &subscription, &Matching::of(registration), &from, &to).await?;
        if found.lacks_ids() {
            return Err(Error::Invalid(format!(
                "the records of {topic} have no header {id_header}; pass --id-header, or use --ignore-topic"
            )));
        }
        sample.applied += found.applied;
        sample.missing += found.missing.len();
        let follows_applied = |place: &Place| {
            found.first_applied.get(&place.partition).is_some_and(|first| *first < place.offset)
        };
        sample.losses.extend(found.missing.into_keys().filter(follows_applied));
    }
    Ok(sample)
}

async fn create_dead_letter_topics(kafka: &KafkaOptions, registration: &Registration) -> Result<()> {
    let consumer = registration.consumer.as_str();
    let existing = admin::topics(kafka, KAFKA_TIMEOUT).await?;
    let mut pairs = Vec::from_iter(registration.topics.iter().map(|topic| (topic.as_str(), consumer)));
    pairs.retain(|(topic, _)| !existing.contains_key(&events::topic::dead_letter(topic, consumer)));

    if !pairs.is_empty() {
        let names = TopicNames { events: &[], consumers: &pairs, outboxes: &[] };
        let step =
            format!("cannot create a dead letter topic; run `brewctl topics --consumer {consumer}` first");
        topics::create(kafka, &names, PARTITIONS, None).await.context(step)?;
    }
    Ok(())
}

async fn store(
    client: &mut Client,
    registration: &Registration,
    logs: &Logs,
    losses: &[Place],
    decider: Decider<'_>,
) -> Result<()> {
    let Registration { consumer, group, topics, id_header, ignored_types, ignored_topics, delay } =
        registration;
    let tx = database::session::begin(client).await?;
    let session = Session::new(tx.client(), consumer);

    let delay_ms = delay.as_millis() as i64;
    let values = [
        (group as _, Type::TEXT),
        (topics as _, Type::TEXT_ARRAY),
        (id_header as _, Type::TEXT),
        (ignored_types as _, Type::TEXT_ARRAY),
        (&delay_ms as _, Type::INT8),
        (ignored_topics as _, Type::TEXT_ARRAY),
    ];
    session.query(REGISTER, &values).await?;

    // A known topic's new partition is left to the checker, which starts at its beginning.
    let known = cursors::read(session).await?;
    for (name, log) in logs.iter().filter(|(name, _)| known.keys().all(|known| known.topic != name.topic)) {
        // Without a gap, the registration would end the alert for such a loss.
        let loss = losses.iter().find(|place| place.topic == name.topic && place.partition == name.partition);
        let from = loss.map_or(0, |place| place.offset);
        Change { name, from, to: Cursor::first(log), gap: loss.map(|_| EARLIER_LOSS) }
            .create(session)
            .await?;
    }

    let mut subject = format!("topics: {}; ignored types: {}", topics.join(" "), ignored_types.join(" "));
    subject.extend(ignored_topics.iter().map(|topic| format!("; ignored topic: {topic}")));
    audit(session, "watch", &subject, decider).await?;
    Ok(tx.commit().await?)
}
