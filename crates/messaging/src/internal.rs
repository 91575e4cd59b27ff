//! Items that only Brew's own crates use. They can change in any release.

pub use rdkafka::error::KafkaError;

pub use crate::{
    consumer::{
        BatchError,
        manual::ManualMember,
        tracking::{Stamps, check_after, gap_of, stamps_of},
        waiting::{Culprit, Evidence},
    },
    internal_topics::InternalTopic,
    missing_topics::{TopicGroup, create_missing_topics, forbids_topic_creation},
    native::GroupDescription,
    processing::{count_retry, report_gaps, report_stuck_keys, start_span, trace_id_of},
    producer::extra_clients,
    reader::{PEEK_PROBLEM, peek},
    record::Exact,
    redrive::{Redrive, redrive_to, renew},
    retention::{TopicSettings, topic_settings},
    survey::{GroupOffset, PartitionLog, TopicPartition},
    topic_creator::validate_creation,
    verbatim::{Omissions, Verbatim},
};
