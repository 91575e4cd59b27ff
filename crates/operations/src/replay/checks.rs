//! The refusals that need no reading of the range.

use std::time::SystemTime;

use inbox::{
    Session,
    changes::{StopReason, stop_reason},
    watches,
};
use messaging::admin;
use tokio_postgres::{Client, types::Type};

use super::{FollowUps, Replay, Request, row::History};
use crate::{
    Error, Result,
    consumers::{
        access::is_receiver,
        preconditions::{failures_objection, read_failure, require_rights},
        profile::{Kind, Profile},
    },
    ranges::TIMEOUT,
    timestamp::{self, unix_ms},
};

/// A role that cannot read a watch would take its consumer for an unwatched one.
const RIGHTS: &[(&str, &str)] = &[
    ("processed_outbox_ids", "select, insert, delete"),
    ("inbox_replays", "select, insert, update, delete"),
    ("inbox_replayed", "select, insert"),
    ("inbox_renames", "select"),
    ("inbox_offsets", "select, update"),
    ("inbox_decisions", "select, insert"),
    ("dead_letter_decisions", "select"),
    ("dead_letter_waits", "select"),
    ("inbox_waiting", "select"),
    ("inbox_consumers", "select"),
    ("inbox_watches", "select"),
    ("inbox_cursors", "select"),
    ("inbox_missing", "select"),
];

const WATCH_RIGHTS: &[(&str, &str)] = &[
    ("inbox_watches", "update"),
    ("inbox_cursors", "update"),
    ("inbox_missing", "delete"),
    ("dead_letter_decisions", "insert"),
];

const LAST_RENAME: &str = "
    select old_name, finished_at from inbox_renames where new_name = $1 and finished_at > $2 order by id desc limit 1";

/// Follow-ups get their salt only from the inbox in the outbox's own schema.
const OUTBOXES: &str = "
    select exists (select from pg_class where relname = 'outbox_shard' and relkind = 'r') as has_outbox,
           exists (select from pg_proc p join pg_class c on c.relnamespace = p.pronamespace
                    where c.oid = 'processed_outbox_ids'::regclass and proname = 'outbox_follow_up_salt_in')
               as has_salts";

/// Lists the topics $2 whose offsets have started again since the time $3, or which have another id than in $4.
const RECREATED: &str = "
    select topic from inbox_offsets where consumer = $1 and topic = any ($2) and generation > $3
     union
    select topic
      from (select topic, topic_id from inbox_offsets where consumer = $1
             union select topic, topic_id from inbox_cursors where consumer = $1) stored
      join unnest($2, $4) as present (topic, topic_id) using (topic)
     where stored.topic_id <> present.topic_id";

pub(super) async fn postgres_rights(session: Session<'_>) -> Result<()> {
    require_rights(session.client, RIGHTS).await?;
    if is_receiver(session).await? {
        require_rights(session.client, &[("inbox_consumers", "update")]).await?;
    }
    if watches::find(session).await?.is_some() {
        require_rights(session.client, WATCH_RIGHTS).await?;
    }
    Ok(())
}

pub(super) fn selected_topics(request: &Request, profile: &Profile) -> Result<Vec<String>> {
    let Profile { consumer, group_name, topics, .. } = profile;

    // Only its group's offsets show what such a consumer reads, and those can expire.
    if profile.kind == Kind::OwnClient && profile.watch.is_none() && topics.is_empty() {
        if request.group.is_none() || request.topics.is_empty() {
            return Err(Error::Invalid(format!(
                "the group {group_name} has no offsets; pass the group of {consumer} with --group, and also its \
                 topics with --topic if its offsets have expired"
            )));
        }
        return Ok(Vec::from_iter(request.topics.iter().cloned()));
    }

    if let Some(unknown) = request.topics.iter().find(|topic| !topics.contains(topic)) {
        return Err(Error::Invalid(format!(
            "{consumer} does not read {unknown}, but: {}",
            topics.join(", ")
        )));
    }
    let is_selected = |topic: &&String| request.topics.is_empty() || request.topics.contains(*topic);
    Ok(topics.iter().filter(is_selected).cloned().collect())
}

pub(super) async fn objections(
    replay: &Replay<'_>,
    client: &Client,
    history: &History,
) -> Result<Vec<String>> {
    // Without this right, the other checks would fail with a less helpful error.
    for topic in &replay.topics {
        if !admin::rights(replay.kafka, topic, TIMEOUT).await?.may_read_topic {
            return Err(Error::Invalid(read_failure(topic)));
        }
    }

    let repeated = history.repeated_replay().map(|time| {
        format!("an equal replay finished at {}; pass --again to repeat it", timestamp::format(time))
    });
    let objections = [
        repeated,
        rename(replay, client).await?,
        follow_ups(replay.request, client).await?,
        failures(replay, client).await?,
        recreation(replay, client).await?,
        expiry(replay).await?,
        replay.profile.members_objection().await?,
    ];
    Ok(objections.into_iter().flatten().collect())
}

pub(super) async fn failures(replay: &Replay<'_>, client: &Client) -> Result<Option<String>> {
    let keys = Vec::from_iter(replay.request.keys.iter().cloned());
    failures_objection(replay.session(client), replay.database, replay.kafka, &replay.topics, &keys).await
}

async fn rename(replay: &Replay<'_>, client: &Client) -> Result<Option<String>> {
    let session = replay.session(client);
    match stop_reason(session).await? {
        None | Some(StopReason::Replaying { .. }) => {}
        Some(reason) => return Ok(Some(reason.to_string())),
    }

    let renames = session.query(LAST_RENAME, &[(&replay.request.since, Type::TIMESTAMPTZ)]).await?;
    let Some(rename) = renames.first() else { return Ok(None) };
    Ok(Some(format!(
        "{} had the name {} until {}, and follow-up ids contain the name; --since must be later",
        session.consumer,
        rename.try_get::<_, &str>("old_name")?,
        timestamp::format(rename.try_get("finished_at")?)
    )))
}

async fn follow_ups(request: &Request, client: &Client) -> Result<Option<String>> {
    let outboxes = client.query_typed_one(OUTBOXES, &[]).await?;
    let objection = match request.follow_ups {
        None if outboxes.try_get("has_outbox")? => {
            "this database has an outbox; pass --follow-ups skip if the next service must not apply the replayed \
             events' follow-ups again, or --follow-ups new if it must; with new, it must replace the first value, \
             not add to it"
        }
        Some(FollowUps::New) if !outboxes.try_get::<_, bool>("has_salts")? => {
            "--follow-ups new needs an outbox in the inbox's schema that has all migrations; see `brewctl migrate`"
        }
        _ => return Ok(None),
    };
    Ok(Some(objection.to_owned()))
}

async fn recreation(replay: &Replay<'_>, client: &Client) -> Result<Option<String>> {
    if replay.request.even_if_expired {
        return Ok(None);
    }

    let mut ids = Vec::new();
    for topic in &replay.topics {
        let logs = replay.profile.group.survey(topic, None).await?;
        ids.push(logs.values().find_map(|log| log.topic_id).map(uuid::Uuid::from_u128));
    }
    let values: &inbox::Parameters<'_> = &[
        (&replay.topics, Type::TEXT_ARRAY),
        (&replay.request.since, Type::TIMESTAMPTZ),
        (&ids, Type::UUID_ARRAY),
    ];
    let rows = replay.session(client).query(RECREATED, values).await?;
    let topics = rows.iter().map(|row| row.try_get("topic")).collect::<Result<Vec<&str>, _>>()?;

    Ok((!topics.is_empty()).then(|| {
        format!(
            "{} was recreated or truncated after --since, so records of the range are gone; pass a later --since, \
             or --even-if-expired to replay the rest",
            topics.join(" and ")
        )
    }))
}

async fn expiry(replay: &Replay<'_>) -> Result<Option<String>> {
    if replay.request.even_if_expired {
        return Ok(None);
    }

    let since = unix_ms(replay.request.since);
    let expired = replay.profile.group.expired_since(replay.kafka, &replay.topics, since).await?;
    // The partition that starts last limits the replay. An empty one has no such time.
    let Some(worst) = expired.iter().max_by_key(|one| one.oldest.unwrap_or(SystemTime::UNIX_EPOCH)) else {
        return Ok(None);
    };
    let name = format!("{}/{}", worst.name.topic, worst.name.partition);
    let retained = match worst.oldest {
        Some(time) => format!("the oldest record of {name} is from {}", timestamp::format(time)),
        None => format!("{name} has no record left"),
    };
    Ok(Some(format!(
        "records of the range may have expired in {} partition(s): {retained}; pass a later --since, or \
         --even-if-expired to replay what Kafka has",
        expired.len()
    )))
}
