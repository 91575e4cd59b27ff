//! Items that only Brew's own crates use. They can change in any release.

pub use inbox::internal::{ConsumerStatus, INCARNATION, Session, merge_gaps, watches};

pub use crate::{
    advice::{Advisor, unknown_url_word, url_word},
    compaction::{objection, reroute_objection},
    consumers::{
        active_consumers, consumer_statuses,
        control::{Control, control_consumer, control_in_database, describe_pause, retire_topic},
        decide::{WaitingSelection, decide_held_keys, decide_waiting, unserved_topics},
        export::export_waiting,
        group::{GroupState, SimilarGroup, expired_unread},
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
    shop::open_calls,
    verify::{
        gaps::find_gaps,
        inbox::{Comparison, Matching, Missing, after_oldest_id, compare_inbox},
        unapplied::{describe_events, take_unjudged},
    },
    watch::{
        checker::run_checker,
        missing::{discard_missing, events_with_letters},
        register::{EmptyInbox, register_watch},
        start::PresumedStart,
        watches_in,
    },
};
