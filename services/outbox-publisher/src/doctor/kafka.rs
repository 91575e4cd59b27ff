//! The checks that `doctor` runs on the Kafka brokers and topics.

use std::{collections::BTreeSet, time::Duration};

use events::topic;
use messaging::admin;

use super::report::Report;
use crate::settings::AllSettings;

pub(super) async fn check(all: &AllSettings, topics: &BTreeSet<String>, report: &mut Report) {
    let settings = &all.base;
    let (kafka, timeout) = (&settings.kafka, Duration::from_millis(settings.relay.connect_timeout_ms));
    let existing = match admin::topics(kafka, timeout).await {
        Ok(existing) => existing,
        Err(error) => {
            return report.problem(error, "check KAFKA_BROKERS or `kafka.brokers`, and `kafka.client`");
        }
    };
    report.ok(format_args!("connected to {}", kafka.brokers));
    for name in topics {
        let outbox = name.strip_prefix(&topic::progress(""));
        let expected = outbox.map(|_| topic::PROGRESS_PARTITIONS).or(all.topic_partitions.get(name).copied());
        match (existing.get(name), expected) {
            (Some(found), Some(expected)) if *found != expected => report.problem(
                format_args!("topic {name} has {found} partitions instead of {expected}"),
                "correct `kafka.partitions` or `kafka.topic_partitions`, or create the topic again",
            ),
            // Read the topic's offsets to check that each partition leader is reachable at its advertised address.
            (Some(_), _) => match admin::offsets(kafka, name, timeout).await {
                Ok(_) => report.ok(format_args!("topic {name} exists")),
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
            _ => {
                let option = outbox.map_or(format!("--topic {name}"), |outbox| format!("--outbox {outbox}"));
                report.problem(
                    format_args!("topic {name} does not exist"),
                    format_args!("brewctl topics {option}"),
                );
            }
        }
    }
}
