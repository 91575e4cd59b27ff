//! The default `client.id` of a group member shows that the member obeys the header `outbox-after`.

const MARKER: &str = ".brew-ordered";

/// The default `client.id` of the consumer `name`. More text may follow it.
#[must_use]
pub fn client_id(name: &str) -> String {
    format!("{name}{MARKER}")
}

/// Whether the group member with this `client.id` keeps a key's order when the key moves to another partition.
#[must_use]
pub fn keeps_order(client_id: &str) -> bool {
    client_id.contains(MARKER)
}
