//! The checks that `doctor` runs on the Kafka brokers and topics.

use std::{collections::BTreeSet, time::Duration};

use events::topic;
use messaging::admin::{self, InternalTopic, ReplicationRisk, forbids_topic_creation, topic_settings};
use relay::Delivery;

use super::{
    layouts::{self, Stored},
    report::Report,
};
use crate::settings::Settings;

/// With a shorter retention, a consumer's outage or restore easily outlasts its unread events.
const MIN_RETENTION: Duration = Duration::from_secs(3600);

/// Returns the existing topics among `topics` and the stored ones.
pub(super) async fn check(
    settings: &Settings,
    topics: &BTreeSet<String>,
    stored: &[Stored],
    report: &mut Report,
) -> Vec<String> {
    let (kafka, timeout) = (&settings.kafka, settings.relay.connect_timeout());
    let existing = match admin::topics(kafka, timeout).await {
        Ok(existing) => existing,
        Err(error) => {
            report.problem(error, "check KAFKA_BROKERS or `kafka.brokers`, and `kafka.client`");
            return Vec::new();
        }
    };
    report.ok(format_args!("connected to {}", kafka.brokers));
    layouts::check(settings, stored, report).await;
    check_internal_topics(settings, report).await;

    for name in topics {
        let outbox = name.strip_prefix(&topic::progress(""));
        match (existing.get(name), outbox.map(|_| topic::PROGRESS_PARTITIONS)) {
            (Some(found), Some(expected)) if *found != expected => report.problem(
                format_args!("topic {name} has {found} partitions instead of {expected}"),
                "delete the topic, and create it again with `brewctl topics --outbox`",
            ),
            // Read the topic's offsets to check that each partition leader is reachable at its advertised address.
            (Some(_), _) => match admin::offsets(kafka, name, timeout).await {
                Ok(_) => {
                    report.ok(format_args!("topic {name} exists"));
                    if outbox.is_none() {
                        check_settings(settings, name, timeout, report).await;
                    }
                }
                Err(error) => report.problem(
                    format_args!("topic {name}: {}", telemetry::chain(&error)),
                    "check the partitions' leaders and the brokers' advertised.listeners",
                ),
            },
            _ if !topic::is_name(name) => {
                report.problem(format_args!("{name:?} is not a valid topic name"), "correct the writer")
            }
            _ if admin::is_denied(kafka, name, timeout).await.unwrap_or(false) => report.problem(
                format_args!("not authorized for topic {name}"),
                "grant this login Write on the topic",
            ),
            _ if outbox.is_none() && kafka.creates_topics() => report.warning(
                format_args!("topic {name} does not exist yet"),
                "a publisher creates it, if its Kafka login may create topics",
            ),
            _ if settings.connectors.len() == settings.sources.len() && !forbids_topic_creation(kafka) => {
                report.warning(
                    format_args!("topic {name} does not exist yet"),
                    "create it, unless the connector's `topic.creation` options or the broker will",
                )
            }
            _ => {
                let option = outbox.map_or(format!("--topic {name}"), |outbox| format!("--outbox {outbox}"));
                report.problem(
                    format_args!("topic {name} does not exist"),
                    format_args!("brewctl topics {option}"),
                );
            }
        }
    }
    let is_used =
        |name: &String| topics.contains(name) || stored.iter().any(|one| one.topics.contains_key(name));
    existing.into_keys().filter(is_used).collect()
}

/// This is apart from [`check`], because a takeover of a connector neither causes nor worsens these problems.
pub(super) async fn check_replication(settings: &Settings, topics: &[String], report: &mut Report) {
    for name in topics {
        match ReplicationRisk::of(&settings.kafka, name).await {
            Ok(None) => {}
            Ok(Some(risk)) => report.problem(risk.found, risk.fix),
            Err(error) => return report.problem(error, "check that the brokers are running"),
        }
    }
}

async fn check_internal_topics(settings: &Settings, report: &mut Report) {
    let kafka = &settings.kafka;
    if let Some(problem) = InternalTopic::Offsets.replication_problem(kafka).await {
        report.warning(problem, "do that before you start a consumer");
    }

    let needs_transactions = settings.sources.values().any(|source| source.delivery == Delivery::ExactlyOnce);
    if needs_transactions && let Some(problem) = InternalTopic::Transactions.replication_problem(kafka).await
    {
        report.problem(problem, "do that, because exactly-once delivery sends nothing until then");
    }
}

async fn check_settings(settings: &Settings, name: &str, timeout: Duration, report: &mut Report) {
    let kafka = &settings.kafka;
    let Ok(found) = topic_settings(kafka, name, timeout).await else {
        let fix = "grant the Kafka login DescribeConfigs on the topic; publishing does not need it";
        return report.warning(format_args!("the settings of topic {name} were not checked"), fix);
    };
    let may_repeat = settings.sources.values().any(|source| source.delivery == Delivery::AtLeastOnce);
    if found.is_compacted && may_repeat {
        let found =
            format!("topic {name} is compacted, and a frozen publisher can leave a key on an old event");
        let fix = if settings.connectors.is_empty() {
            "set delivery = \"exactly-once\" for its outbox, or run `brewctl outbox verify` regularly"
        } else {
            "run one replica in connector mode, which cannot repair that (docs/outbox/replace-debezium.md#guarantees)"
        };
        report.warning(found, fix);
    }
    if found.max_request_bytes < kafka.max_message_bytes {
        report.warning(
            format_args!(
                "topic {name} takes only {} bytes at once, which slows a backlog",
                found.max_request_bytes
            ),
            format_args!(
                "raise its max.message.bytes and segment.bytes to at least {}",
                kafka.max_message_bytes
            ),
        );
    }
    if found.min_retention < MIN_RETENTION {
        report.warning(
            format_args!("topic {name} can delete records within an hour, even if no consumer has read them"),
            "raise its retention.ms, and set its retention.bytes to -1",
        );
    }
    if found.has_unclean_elections {
        report.warning(
            format_args!("topic {name} can lose acknowledged records when a broker fails"),
            "set its unclean.leader.election.enable to false",
        );
    }
}
