//! Finds the events that a restore has undone. Under a new name, their follow-ups would get new ids.

use messaging::{Offsets, group::GroupOffset};
use tokio_postgres::{Client, types::Type};

use super::{Rename, group::all_offsets};
use crate::{
    Result,
    consumers::{
        preconditions::read_failure,
        profile::{Kind, Profile},
    },
    dead_letters::Subscription,
    error::Context,
    verify::{Matching, compare_inbox},
    watch::cursors,
};

const STORED_OFFSETS: &str =
    "select topic, partition, next_offset from inbox_offsets where (consumer, consumer_group) = ($1, $2)";

/// Objects if the group has passed events that the database lacks. An unwatched consumer with its own client cannot be
/// judged, because it may ignore events without storing their ids.
pub(super) async fn objection(
    rename: &Rename<'_>,
    client: &Client,
    profile: &Profile,
) -> Result<Option<String>> {
    match profile.kind {
        Kind::OwnClient => unapplied_events(rename, client, profile).await,
        Kind::Receiver { .. } | Kind::Library => lost_offsets(rename, client, profile).await,
    }
}

/// Brew's consumers store an offset before they commit it as tracked, also one that only passes transaction markers.
async fn lost_offsets(rename: &Rename<'_>, client: &Client, profile: &Profile) -> Result<Option<String>> {
    let Profile { consumer, group_name, topics, .. } = profile;
    // In the other order, a receiver's progress between the two reads would look like a loss.
    let committed = all_offsets(rename, profile, group_name).await?;
    let rows = rename.session(client).query(STORED_OFFSETS, &[(group_name, Type::TEXT)]).await?;
    let stored: Result<Offsets> = rows
        .iter()
        .map(|row| Ok((row.try_get("topic")?, row.try_get("partition")?, row.try_get("next_offset")?)))
        .collect();
    let stored = stored?;

    let behind = committed.iter().find(|(name, offset)| {
        topics.contains(&name.topic)
            && matches!(offset, GroupOffset::Tracked(offset) if *offset > stored.get(&name.topic, name.partition))
    });
    Ok(behind.map(|(name, _)| {
        format!(
            "the database is behind the group {group_name} in {}/{}, as after a restore; run {consumer} until it has \
             caught up",
            name.topic, name.partition
        )
    }))
}

/// A restore rewinds a watch's cursors too, so every lost event lies between them and the group's offsets.
async fn unapplied_events(rename: &Rename<'_>, client: &Client, profile: &Profile) -> Result<Option<String>> {
    let Profile { consumer, group, topics, watch: Some(watch), .. } = profile else { return Ok(None) };
    let to = group.committed(topics).await?.offsets;
    let from = group.starts(topics).await?.zip(&cursors::offsets(rename.session(client)).await?, i64::max);
    let matching = Matching::of(&watch.registration);

    let mut missing = 0;
    for topic in topics {
        let subscription = Subscription::new(rename.database, topic, consumer);
        let compared = compare_inbox(client, rename.kafka, &subscription, &matching, &from, &to).await;
        missing += compared.context(read_failure(topic))?.missing.len();
    }
    Ok((missing > 0).then(|| {
        format!(
            "{consumer} has passed {missing} event(s) that its inbox lacks, as after a restore; repair that first, \
             with `brewctl inbox verify`"
        )
    }))
}
