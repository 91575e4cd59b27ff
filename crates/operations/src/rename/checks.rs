//! The refusals that concern the two names, and the consumer's unfinished work.

use inbox::{
    Session,
    changes::{StopReason, stop_reason},
};
use tokio_postgres::Client;

use super::{Rename, letters::LetterTopics, restore};
use crate::{
    Error, Result,
    consumers::{
        awaiting_replay, names::consumer_names, preconditions::failures_objection, profile::Profile,
    },
    dead_letters::ExpiredLetters,
};

const HAS_ROWS: &str = "
    select where exists (select from processed_outbox_ids where consumer = $1)
              or exists (select from dead_letter_waits where consumer = $1)
              or exists (select from inbox_offsets where consumer = $1)
              or exists (select from inbox_consumers where consumer = $1)
              or exists (select from inbox_waiting where consumer = $1)
              or exists (select from inbox_watches where consumer = $1)
              or exists (select from inbox_replays where consumer = $1)";

/// Fails unless the old name is a consumer's, and the new name is free.
pub(super) async fn names(rename: &Rename<'_>, client: &mut Client) -> Result<()> {
    let Rename { database, old_name, new_name, .. } = *rename;
    if old_name == new_name {
        return Err(Error::Invalid(format!("the consumer already has the name {new_name}")));
    }

    no_conflict(rename, client).await?;
    if !consumer_names(client).await?.active.contains(old_name) {
        return Err(Error::Invalid(format!("the inbox in {} has no consumer {old_name}", database.name)));
    }
    Ok(())
}

/// Fails if another change involves one of the names, or if the new name has rows. An unfinished rename of the same
/// consumer is no conflict, because it has moved nothing.
pub(super) async fn no_conflict(rename: &Rename<'_>, client: &Client) -> Result<()> {
    let Rename { old_name, new_name, .. } = *rename;
    for name in [old_name, new_name] {
        match stop_reason(Session::new(client, name)).await? {
            None => {}
            Some(StopReason::Renaming { old_name: other, .. }) if other == old_name => {}
            Some(StopReason::Renamed { .. }) if name == new_name => {}
            Some(reason) => return Err(Error::Invalid(reason.to_string())),
        }
    }

    if !Session::new(client, new_name).query(HAS_ROWS, &[]).await?.is_empty() {
        return Err(Error::Invalid(format!(
            "the inbox already has rows of {new_name}, and two consumers cannot be merged; choose another name"
        )));
    }
    Ok(())
}

/// Fails while an event needs the old name. Its dead letter is in a topic of that name, and a replayed event must give
/// its follow-ups the ids that they had.
pub(super) async fn settled(
    rename: &Rename<'_>,
    client: &Client,
    profile: &Profile,
    letters: &LetterTopics,
) -> Result<()> {
    let Rename { database, kafka, old_name, .. } = *rename;
    let session = rename.session(client);
    let topics = letters.with_topics_of(profile);
    if let Some(objection) = failures_objection(session, database, kafka, &topics, &[]).await? {
        return Err(Error::Invalid(objection));
    }
    if let Some(expired) = ExpiredLetters::of_consumer(database, kafka, old_name).await?.first() {
        return Err(Error::Invalid(format!(
            "{expired}; resolve that gap first, with `brewctl inbox status`"
        )));
    }
    if let Some(objection) = restore::objection(rename, client, profile).await? {
        return Err(Error::Invalid(objection));
    }

    let awaiting = awaiting_replay(session).await?.unwrap_or_default();
    if awaiting > 0 && has_unread_records(profile).await? {
        return Err(Error::Invalid(format!(
            "{awaiting} replayed event(s) are not applied again yet; run {old_name} until they are"
        )));
    }
    Ok(())
}

async fn has_unread_records(Profile { group, topics, .. }: &Profile) -> Result<bool> {
    let committed = group.committed(topics).await?.offsets;
    Ok(!committed.has_reached(&group.ends(topics).await?))
}
