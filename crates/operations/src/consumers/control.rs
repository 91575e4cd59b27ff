//! Pauses, resumes, unwatches and retires a consumer, retires one of its topics, and accepts its gaps.

use database::Decider;
use inbox::{Parameters, Session, gaps::merge_gaps, status::consumer_status, watches};
use messaging::{KafkaOptions, group::Group};
use tokio_postgres::types::Type;

use super::{
    access::can_read, awaiting_replay, changes::former_names, names::consumer_names, open_migrated,
    undo_advice,
};
use crate::{Database, Error, Result, dead_letters::ExpiredLetters};

const GROUPS: &str = "select $1 as name union select consumer_group from inbox_offsets where consumer = $1";

const SET_PAUSED: &str = "update inbox_consumers set is_paused = $2 where consumer = $1";

/// Accepts only the gaps $2, because a newer one is not in the audit entry.
const ACCEPT_GAPS: &str = "
    update inbox_offsets set gap = null
     where consumer = $1 and format('%s/%s: %s', topic, partition, gap) = any ($2)";

const ACCEPT_UNCHECKED: &str = "
    update inbox_cursors set gap = null
     where consumer = $1 and format('%s/%s, from offset %s: %s', topic, partition, gap_start, gap) = any ($2)";

/// A consumer that begins at the end never reads the records from before its watch.
const BEFORE_WATCH: &str = "
    select format('%s/%s, from offset %s: records from before the registration are not checked',
                  topic, partition, next_offset)
      from inbox_cursors where consumer = $1 and next_offset < judged_from order by topic, partition";

const PASS_BEFORE_WATCH: &str =
    "update inbox_cursors set next_offset = judged_from where consumer = $1 and next_offset < judged_from";

const LAST_PAUSE: &str = "
    select by_whom, why from inbox_decisions
     where (consumer = $1 or consumer = any ($2)) and action = 'pause' order by id desc limit 1";

const UNWATCH: &str = "
    with cursors as (delete from inbox_cursors where consumer = $1),
         missing as (delete from inbox_missing where consumer = $1)
    delete from inbox_watches where consumer = $1";

const RETIRE: &str = "
    with offsets as (delete from inbox_offsets where consumer = $1)
    delete from inbox_consumers where consumer = $1";

const RETIRE_TOPIC: &str = "
    with offsets as (delete from inbox_offsets where consumer = $1 and topic = $2)
    update inbox_consumers set topics = array_remove(topics, $2) where consumer = $1";

const COUNT_WAITING: &str = "select count(*) as events from inbox_waiting where consumer = $1 and topic = $2";

const AUDIT: &str = "
    insert into inbox_decisions (consumer, action, subject, by_whom, why) values ($1, $2, $3, $4, $5)";

/// A change to a whole consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    /// Stop delivering events.
    Pause,
    /// Undo a pause.
    Resume,
    /// Stop reporting the records that were lost unread, and the dead letters that expired unresolved.
    AcceptGap,
    /// Remove the registration and the offsets, and keep the ids.
    Retire,
    /// Stop checking for skipped events.
    Unwatch,
}

impl Control {
    fn as_str(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::AcceptGap => "accept-gap",
            Self::Retire => "retire",
            Self::Unwatch => "unwatch",
        }
    }
}

/// Applies `control`, and returns a sentence about its effect. A refusal is an [`Error::Invalid`].
pub async fn control_consumer(
    database: &Database,
    kafka: &KafkaOptions,
    consumer: &str,
    control: Control,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<String> {
    if control == Control::Retire {
        let client = open_migrated(database).await?;
        refuse_members(Session::new(&client, consumer), kafka).await?;
    }
    if control != Control::AcceptGap {
        return control_in_database(database, consumer, control, &[], decider, dry_run).await;
    }

    // The gaps that the database has stored can be accepted while Kafka is down.
    let expired = ExpiredLetters::of_consumer(database, kafka, consumer).await;
    let known = expired.as_deref().unwrap_or_default();
    let effect = control_in_database(database, consumer, control, known, decider, dry_run).await;
    match (effect, expired) {
        (Err(Error::Invalid(_)), Err(unread)) => Err(unread),
        (effect, _) => effect,
    }
}

/// The part of [`control_consumer`] that needs no Kafka. [`Control::AcceptGap`] also accepts `expired`.
pub async fn control_in_database(
    database: &Database,
    consumer: &str,
    control: Control,
    expired: &[ExpiredLetters],
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<String> {
    let mut client = open_migrated(database).await?;
    if !consumer_names(&mut client).await?.active.contains(consumer) {
        return Err(Error::Invalid(format!("the inbox in {} has no consumer {consumer}", database.name)));
    }

    let tx = database::session::begin(&mut client).await?;
    let session = Session::new(tx.client(), consumer);
    let status = consumer_status(session).await?;
    let watch = watches::find(session).await?;
    let unchecked = watch.as_ref().map(|watch| watch.gaps.clone()).unwrap_or_default();
    let missing = watch.as_ref().map_or(0, |watch| watch.missing);
    let mut gaps = [status.gaps.as_slice(), &unchecked].concat();
    gaps.extend(expired.iter().map(ExpiredLetters::to_string));
    if control == Control::AcceptGap && watch.is_some() {
        for row in session.query(BEFORE_WATCH, &[]).await? {
            gaps.push(row.try_get(0)?);
        }
    }
    let gaps = merge_gaps(&gaps).join("; ");

    let effect = match control {
        Control::Pause | Control::Resume if !status.is_registered => {
            Err(format!("{consumer} is not registered; only inbox-receiver can be paused"))
        }
        Control::Pause => Ok(format!("{consumer} delivers no events until it is resumed.")),
        Control::Resume
            if dry_run
                && status.is_paused
                && let Some(undo) = undo_advice(awaiting_replay(session).await?) =>
        {
            Ok(format!("{consumer} delivers events again, so {undo}."))
        }
        Control::Resume => Ok(format!("{consumer} delivers events again.")),
        Control::AcceptGap if gaps.is_empty() => Err(format!("{consumer} has recorded no gap")),
        Control::AcceptGap => Ok(format!("{consumer} no longer reports this loss: {gaps}.")),
        Control::Retire if status.waiting() > 0 => Err(format!(
            "{consumer} has {} waiting event(s); redrive or discard them first",
            status.waiting()
        )),
        Control::Unwatch if watch.is_none() => Err(format!("{consumer} is not watched")),
        Control::Unwatch => Ok(format!(
            "{consumer} is no longer checked. Its {missing} missing event(s) remain only as dead letters."
        )),
        Control::Retire => {
            Ok(format!("{consumer} loses its registration and its offsets, and keeps its ids."))
        }
    };
    let effect = effect.map_err(Error::Invalid)?;
    if dry_run {
        return Ok(effect);
    }

    let is_paused = control == Control::Pause;
    match control {
        Control::Pause | Control::Resume => session.query(SET_PAUSED, &[(&is_paused, Type::BOOL)]).await?,
        Control::AcceptGap => session.query(ACCEPT_GAPS, &[(&status.gaps, Type::TEXT_ARRAY)]).await?,
        Control::Retire => session.query(RETIRE, &[]).await?,
        Control::Unwatch => Vec::new(),
    };
    match control {
        Control::AcceptGap if watch.is_some() => {
            session.query(PASS_BEFORE_WATCH, &[]).await?;
            session.query(ACCEPT_UNCHECKED, &[(&unchecked, Type::TEXT_ARRAY)]).await?
        }
        Control::Retire | Control::Unwatch if watch.is_some() => session.query(UNWATCH, &[]).await?,
        _ => Vec::new(),
    };
    for letters in expired {
        letters.accept(tx.client(), decider).await?;
    }

    let subject = if control == Control::AcceptGap { gaps.as_str() } else { "" };
    audit(session, control.as_str(), subject, decider).await?;
    tx.commit().await?;
    Ok(effect)
}

/// Describes the author and the reason of the last pause. Returns `None` if this role may not read that.
pub async fn describe_pause(session: Session<'_>) -> Result<Option<String>> {
    if !can_read(session.client, "inbox_decisions").await? {
        return Ok(None);
    }
    let describe = |row: &tokio_postgres::Row| {
        Ok(outbox::admin::describe_pause(row.try_get("by_whom")?, row.try_get("why")?))
    };
    let former = former_names(session).await?;
    session.query(LAST_PAUSE, &[(&former, Type::TEXT_ARRAY)]).await?.first().map(describe).transpose()
}

/// Removes `topic` from a consumer's registration and offsets, and returns a sentence about the effect.
pub async fn retire_topic(
    database: &Database,
    kafka: &KafkaOptions,
    consumer: &str,
    topic: &str,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<String> {
    let refuse = |why| Err(Error::Invalid(why));
    let assigned = Group::new(kafka, consumer)?.assigned_topics(consumer).await?;
    if assigned.is_none_or(|topics| topics.contains(topic)) {
        return refuse(format!(
            "the group {consumer} reads {topic}, or is rebalancing; restart every receiver without that topic"
        ));
    }

    let mut client = open_migrated(database).await?;
    let tx = database::session::begin(&mut client).await?;
    let session = Session::new(tx.client(), consumer);
    let status = consumer_status(session).await?;
    if !status.topics.iter().any(|known| known == topic) {
        return refuse(format!(
            "no receiver has registered {topic} for {consumer}; see `brewctl inbox status`"
        ));
    }
    let waiting: i64 = session.query(COUNT_WAITING, &[(&topic, Type::TEXT)]).await?[0].try_get("events")?;
    if waiting > 0 {
        return refuse(format!(
            "{topic} has {waiting} waiting event(s); run a receiver with that topic until they are applied or skipped"
        ));
    }

    if !dry_run {
        session.query(RETIRE_TOPIC, &[(&topic, Type::TEXT)]).await?;
        audit(session, "retire-topic", topic, decider).await?;
        tx.commit().await?;
    }
    Ok(format!(
        "{consumer} loses its offsets and gaps in {topic}, and its ids no longer outlive that topic's records. \
         If you add the topic again, pass --start-from, or the events of pruned ids are applied twice."
    ))
}

/// Fails if one of the consumer's groups has members.
async fn refuse_members(session: Session<'_>, kafka: &KafkaOptions) -> Result<()> {
    let mut names = Vec::from_iter(watches::find(session).await?.map(|watch| watch.registration.group));
    for row in session.query(GROUPS, &[]).await? {
        names.push(row.try_get("name")?);
    }

    for name in &names {
        if Group::new(kafka, name)?.has_members(name).await? {
            return Err(Error::Invalid(format!(
                "the group {name} has members; stop them, and wait for their session timeout"
            )));
        }
    }
    Ok(())
}

pub(crate) async fn audit(
    session: Session<'_>,
    action: &str,
    subject: &str,
    decider: Decider<'_>,
) -> Result<()> {
    let Decider { who, why } = decider;
    let values: &Parameters<'_> =
        &[(&action, Type::TEXT), (&subject, Type::TEXT), (&who, Type::TEXT), (&why, Type::TEXT)];
    session.query(AUDIT, values).await?;
    Ok(())
}
