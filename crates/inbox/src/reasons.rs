//! The parts of a dead letter's reason that Brew reads back.

/// The prefix of the reason in a blocked event's dead letter. This text must not change, because [`is_blocked_reason`]
/// looks for it in the headers of existing dead letters.
pub(crate) const BLOCKED_REASON: &str = "waits behind";

/// Whether a dead letter's reason comes from [`Accepted::blocked_reason`](crate::Accepted::blocked_reason). Such a
/// record was dead-lettered only because an earlier dead letter blocked it.
#[must_use]
pub fn is_blocked_reason(reason: &str) -> bool {
    reason.starts_with(BLOCKED_REASON)
}

/// inbox-receiver and the console end a dead letter's reason with this text and the event's id in the inbox.
pub const ID_IN_REASON: &str = "; inbox id ";
/// The ending for a record without the configured id header. Its other headers could hold another event's id.
pub const NO_ID_IN_REASON: &str = "; no inbox id";

/// How a receiver's dead letter ends its reason.
#[must_use]
pub fn reason_ending(id: Option<uuid::Uuid>) -> String {
    id.map_or(NO_ID_IN_REASON.to_owned(), |id| format!("{ID_IN_REASON}{id}"))
}
