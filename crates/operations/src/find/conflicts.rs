//! Handles an event id that has several payloads.
//!
//! A follow-up's id derives from its cause, so a handler that runs again can give the same id another payload. The next
//! consumer's inbox has only the id, and the time at which it was stored.

use std::time::SystemTime;

use serde::Serialize;

use super::Event;
use crate::{
    consumers::{ConsumerResult, EventState},
    timestamp,
    value_digest::ValueDigest,
};

const MAX_CONFLICTS: usize = 20;

/// Another payload of an event's id.
#[derive(Serialize)]
pub struct Conflict {
    /// The id of the row that has, or had, that payload.
    pub outbox_id: i64,
    /// The position of a record with that payload, if the search has found it only in Kafka.
    pub record: Option<String>,
    #[serde(skip)]
    pub(super) digest: ValueDigest,
    /// `None` for a record that lacks its creation time.
    #[serde(skip)]
    pub(super) created: Option<SystemTime>,
}

impl Conflict {
    /// A sentence for the operator, without the payload.
    pub fn describe(&self) -> String {
        match &self.record {
            Some(position) => format!("the record {position} has the same id and another payload"),
            None => format!("row {} has the same id and another payload", self.outbox_id),
        }
    }
}

/// Lists `other`, a row or a record with the id of `event`, if it has a new payload.
pub(super) fn add(event: &mut Event, other: Conflict) {
    if event.digest == Some(other.digest) {
        // A copy of this payload can be older than the row.
        event.first_written = other.created.map_or(event.first_written, |time| time.min(event.first_written));
    } else if let Some(known) = event.conflicts.iter_mut().find(|known| known.digest == other.digest) {
        known.created = known.created.min(other.created);
    } else if event.digest.is_some() && event.conflicts.len() < MAX_CONFLICTS {
        event.conflicts.push(other);
    }
}

/// Corrects the state `Applied`, unless the consumer has stored the id while only this payload existed.
pub(super) fn qualify(event: &Event, result: &mut ConsumerResult) {
    let Some(stored) = result.stored.filter(|_| result.state == EventState::Applied) else { return };
    let other_existed = event.conflicts.iter().any(|other| {
        let has_same_identity = stored.is_by_event_id || other.outbox_id == event.outbox_id;
        has_same_identity && other.created.is_none_or(|created| created <= stored.at)
    });
    if !other_existed {
        return;
    }

    let (state, order) = match event.first_written > stored.at {
        true => (EventState::Duplicate, "before this payload was written"),
        false => (EventState::AppliedOnePayload, "after several payloads were written"),
    };
    result.state = state;
    result.reason = Some(format!("it applied the id at {}, {order}", timestamp::format(stored.at)));
}
