//! The advice of `find` and `verify` for an event id that has several payloads.

use std::collections::BTreeSet;

use operations::{Database, advice::Advisor};
use telemetry::output::note;

use crate::offer::offer;

/// `writers` are the consumers that wrote such events as follow-ups, each with the database of its outbox.
pub(super) fn advise<'a>(advisor: &Advisor, writers: impl Iterator<Item = (&'a str, &'a Database)>) {
    note(
        "A consumer applies one payload per event id, and skips the others. That is expected after a restore or \
         `inbox replay --follow-ups skip`. Otherwise, a correction needs an event with a new id.",
    );

    let purpose = "check a replay from a TIME before the causes were published, whose follow-ups get new ids and are \
                   applied in addition to the first ones";
    for options in BTreeSet::from_iter(writers.map(|(name, database)| advisor.for_consumer(name, database))) {
        offer(purpose, &format!("brewctl inbox replay{options} --since TIME --follow-ups new --dry-run"));
    }
}
