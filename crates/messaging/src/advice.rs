//! The fix for each reason for which a broker refuses or delays writes. The log and `doctor` both print it.

/// The reason for a partition to which the ACLs deny writes. `outbox::denied_topics` searches for this text.
pub const NOT_AUTHORIZED: &str = "not authorized";
/// The reason for a delay by a quota.
pub const THROTTLED: &str = "Kafka throttles this client";

/// A fragment of a reason, in lower case, and its fix.
const FIXES: [[&str; 2]; 9] = [
    ["transactional id authorization", "grant the Kafka login Write on the transactional ids brew-relay-*"],
    [
        "transaction timeout",
        "raise the brokers' transaction.max.timeout.ms, or lower relay.send_deadline_cap_ms",
    ],
    [NOT_AUTHORIZED, "grant the Kafka login Write on the topic"],
    [
        "in-sync replicas",
        "bring the partition's replicas back in sync, or lower the topic's min.insync.replicas",
    ],
    ["timestamp", "check the clocks, and the topic's message.timestamp.before.max.ms and after.max.ms"],
    ["throttles", "raise the Kafka login's producer_byte_rate or request_percentage quota"],
    ["too large", "raise the topic's max.message.bytes to kafka.max_message_bytes"],
    ["segment size", "raise the topic's segment.bytes to kafka.max_message_bytes"],
    ["over the limit", "raise kafka.max_message_bytes and the topic's max.message.bytes"],
];

/// Returns a fix that loses no event.
#[must_use]
pub fn fix_for(reason: &str) -> &'static str {
    let reason = reason.to_lowercase();
    let known = FIXES.iter().find(|[fragment, _]| reason.contains(fragment));
    known.map_or("check the topic, its leaders and the brokers' logs", |[_, fix]| fix)
}
