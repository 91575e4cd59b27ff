//! Judges the events that a consumer group has passed without applying them, for `inbox verify` and `outbox wait`.

use std::collections::BTreeMap;

use events::Place;
use inbox::{
    Session,
    watches::{self, MissingEvent, Watch},
};
use messaging::{Offsets, group::Group};

use super::{
    Comparison,
    inbox::{Missing, after_oldest_id},
};
use crate::{Result, watch::cursors};

/// Removes the events that may have been applied before the consumer adopted the inbox, or whose ids may have been
/// pruned. Returns the removed events, unless a watch has passed them.
///
/// Such events are older than the inbox's oldest id, or come before their partition's first applied record. A record
/// that a watch has checked counts as missing only if the console has reported it.
pub async fn take_unjudged(
    session: Session<'_>,
    group: &Group,
    topic: &String,
    watch: Option<&Watch>,
    found: &mut Comparison,
) -> Result<BTreeMap<Place, Missing>> {
    if found.missing.is_empty() {
        return Ok(BTreeMap::new());
    }

    let newer_than_inbox = after_oldest_id(session, group, std::slice::from_ref(topic)).await?;
    let mut checked = Offsets::default();
    let mut watched_from = Offsets::default();
    let mut reported = Vec::new();
    if watch.is_some() {
        checked = cursors::offsets(session).await?;
        watched_from = cursors::offsets_by(session, |cursor| cursor.judged_from).await?;
        reported = watches::missing_events(session).await?;
    }

    let watch = watch.filter(|watch| watch.registration.topics.contains(topic));
    let is_checked = |place: &Place| watch.is_some() && place.offset < checked.get(topic, place.partition);
    let is_uncertain = |place: &Place, missing: &mut Missing| {
        let first_applied = found.first_applied.get(&place.partition).copied().unwrap_or_default();
        let is_early = place.offset < first_applied.max(newer_than_inbox.get(topic, place.partition));
        let is_unproved = if place.offset < watched_from.get(topic, place.partition) {
            is_early
        } else {
            is_checked(place) || is_early && watch.is_none_or(Watch::may_meet_pruned_ids)
        };
        is_unproved && reported.iter().all(|event| event.id != missing.event.id)
    };
    Ok(found.missing.extract_if(.., is_uncertain).filter(|(place, _)| !is_checked(place)).collect())
}

/// Describes the first `limit` of `events`, one in each line, and counts the others.
pub fn describe_events<'a>(
    events: impl ExactSizeIterator<Item = &'a MissingEvent>,
    limit: usize,
) -> Vec<String> {
    let others = events.len().saturating_sub(limit);
    let mut lines = Vec::from_iter(events.take(limit).map(MissingEvent::to_string));
    lines.extend((others > 0).then(|| format!("and {others} more")));
    lines
}
