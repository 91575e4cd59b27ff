//! Finds out which partitions a broker refuses, and why.
//!
//! Delivery reports do not show that. librdkafka retries some errors indefinitely, and after others it fails the
//! records of every partition alike. Only its log has the broker's answer for each partition.

use crate::send_failure::{KafkaError, NOT_AUTHORIZED};
use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Refusal {
    pub(super) topic: String,
    pub(super) partition: usize,
    pub(super) reason: &'static str,
}

impl Refusal {
    /// Parses a line of librdkafka's log. The tests show the two formats.
    pub(super) fn from_log(facility: &str, line: &str) -> Option<Self> {
        if !matches!(facility, "MSGSET" | "ADDPARTS") {
            return None;
        }
        let (subject, error) = line.split_at(line.find("Broker: ")?);
        let error = error.split(" (actions").next()?;
        let parsed = Some(KafkaError::parse(error)).filter(|parsed| parsed.stops_partition())?;
        let (before, after) = subject.rsplit_once(" [")?;
        Some(Self {
            topic: before.rsplit(' ').next()?.trim_matches('"').to_owned(),
            partition: after.split(']').next()?.parse().ok()?,
            reason: if parsed.is_denial() { NOT_AUTHORIZED } else { intern(error) },
        })
    }

    pub(super) fn error(&self) -> KafkaError {
        KafkaError::parse(self.reason)
    }
}

/// `RefusedReason::PartitionAway` needs a static string. librdkafka has one fixed text per error, so the set is small.
fn intern(text: &str) -> &'static str {
    static KNOWN: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    let text = known.get(text).copied().unwrap_or_else(|| text.to_owned().leak());
    known.insert(text);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_error_of_a_partition_is_a_refusal() {
        let produce = |error| {
            let line = format!(
                "[thrd:b/1]: b/1: a.b [3]: MessageSet with 1 message(s) (MsgId 1, BaseSeq 0) encountered error: \
                 Broker: {error} (actions Retry,MsgNotPersisted)"
            );
            Refusal::from_log("MSGSET", &line)
        };
        let refusal = |reason| Some(Refusal { topic: "a.b".to_owned(), partition: 3, reason });
        assert_eq!(produce("Not enough in-sync replicas"), refusal("Broker: Not enough in-sync replicas"));
        assert_eq!(produce("Not leader for partition"), None);
        let line = r#"Failed to add partition "a.b" [3] to transaction: Broker: Topic authorization failed"#;
        assert_eq!(Refusal::from_log("ADDPARTS", line), refusal(NOT_AUTHORIZED));
    }
}
