//! Checks the consumer's Kafka group, and copies its offsets to the group of the new name.

use std::{collections::BTreeMap, time::Duration};

use messaging::{
    TopicPartition, admin,
    group::{Group, GroupOffset},
};
use tokio_postgres::{Client, types::Type};

use super::Rename;
use crate::{
    Error, Result,
    consumers::{
        changes::former_names,
        group::group_offsets,
        profile::{Kind, Profile},
    },
    error::Context,
};

const TIMEOUT: Duration = Duration::from_secs(10);

const HAS_USED_GROUP: &str = "select from inbox_offsets where (consumer, consumer_group) = ($1, $2)";

/// Fails unless the group is stopped, and the group of the new name can take its offsets.
pub(super) async fn check(
    rename: &Rename<'_>,
    client: &Client,
    profile: &Profile,
    is_continued: bool,
) -> Result<()> {
    let Rename { old_name, new_name, .. } = *rename;
    if let Some(objection) = profile.members_objection().await? {
        return Err(Error::Invalid(objection));
    }
    if profile.group_name != old_name {
        return Ok(());
    }

    let session = rename.session(client);
    let is_guessed = profile.kind == Kind::OwnClient && profile.watch.is_none() && rename.group.is_none();
    if is_guessed && profile.topics.is_empty() && !is_continued {
        return Err(Error::Invalid(format!(
            "the group {old_name} has no offsets, so the consumer may be running in another; name its group with \
             --group"
        )));
    }
    if !session.query(HAS_USED_GROUP, &[(&new_name, Type::TEXT)]).await?.is_empty() {
        return Err(Error::Invalid(format!(
            "{old_name} has also used the group {new_name}; choose another name"
        )));
    }
    refuse_members(profile, new_name).await?;

    if is_continued || former_names(session).await?.iter().any(|former| former == new_name) {
        return Ok(());
    }
    // A stopped consumer with another database would skip records. Reading them again does it no harm.
    let offsets = all_offsets(rename, profile, old_name).await?;
    let existing = all_offsets(rename, profile, new_name).await?;
    let would_skip = |(partition, own): (&TopicPartition, &GroupOffset)| {
        offsets.get(partition).and_then(number) > number(own)
    };
    if existing.iter().any(would_skip) {
        return Err(Error::Invalid(format!(
            "the group {new_name} already has offsets, and would skip records; choose another name, or delete that \
             group if no consumer needs it"
        )));
    }
    Ok(())
}

pub(super) async fn refuse_members(profile: &Profile, name: &str) -> Result<()> {
    let described = profile.group.description(name).await;
    if described.context(format!("cannot describe the group {name}"))?.members.is_empty() {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "the group {name} has members; stop them, and wait for their session timeout"
    )))
}

/// A group with another name than the consumer's stays as it is.
pub(super) async fn copy_offsets(rename: &Rename<'_>, profile: &Profile) -> Result<()> {
    let Rename { kafka, old_name, new_name, .. } = *rename;
    if profile.group_name != old_name {
        return Ok(());
    }

    let offsets = all_offsets(rename, profile, old_name).await?;
    if offsets.is_empty() {
        return Ok(());
    }
    let committed = Group::new(kafka, new_name)?.commit_each(offsets).await;
    committed.context(format!(
        "cannot give the group {new_name} its offsets; this login needs Read on that group and on {}",
        profile.topics.join(", ")
    ))
}

/// Includes the topics that the group reads without the inbox.
pub(super) async fn all_offsets(
    rename: &Rename<'_>,
    profile: &Profile,
    name: &str,
) -> Result<BTreeMap<TopicPartition, GroupOffset>> {
    group_offsets(&profile.group, name, &admin::topics(rename.kafka, TIMEOUT).await?).await
}

fn number(offset: &GroupOffset) -> Option<i64> {
    match *offset {
        GroupOffset::Missing => None,
        GroupOffset::Tracked(offset) | GroupOffset::Reset(offset) => Some(offset),
    }
}
