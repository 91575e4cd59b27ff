//! Items that only Brew's own crates use. They can change in any release.

pub use inbox::internal::{ConsumerStatus, INCARNATION, Session, watches};

pub use crate::{
    compaction::{objection, reroute_objection},
    consumers::{
        active_consumers, consumer_statuses,
        control::{Control, control_consumer, control_in_database, retire_topic},
        decide::{WaitingSelection, decide_held_keys, decide_waiting, unserved_topics},
        export::export_waiting,
        open_migrated,
        results::{ConsumerResult, EventIds, EventState, consumer_results, failed_event_ids},
    },
    dead_letters::{
        index::{Entry, batches},
        owner,
        ownership::refuse_foreign_inbox,
    },
    failures::waiting_failures,
    outstanding::{NO_PROOF_ADVICE, Obstacle, Outstanding},
    ranges::covering,
    verify::{
        gaps::find_gaps,
        inbox::{Comparison, Matching, Missing, compare_inbox},
        unapplied::{describe_events, take_unjudged},
    },
    watch::{checker::run_checker, register::register_watch, watches_in},
};
