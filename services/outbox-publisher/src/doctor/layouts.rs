//! The `doctor` checks that compare each outbox's stored cluster and layouts with Kafka and with the settings.

use std::collections::{BTreeMap, BTreeSet};

use messaging::admin::{self, TopicDescription};
use outbox::kafka::{self, Problem, StoredTopic, Surplus};
use tokio_postgres::Client;

use super::report::Report;
use crate::settings::Settings;

pub(super) const FOREIGN_CLUSTER_FIX: &str =
    "correct KAFKA_BROKERS or `kafka.brokers`; to leave the cluster, follow docs/operations/move-kafka.md";

/// What one outbox has stored.
pub(super) struct Stored {
    subject: String,
    is_brief: bool,
    cluster: Option<String>,
    pub(super) topics: BTreeMap<String, StoredTopic>,
}

impl Stored {
    /// The results will get the present subject of `report`.
    pub(super) async fn read(client: &Client, report: &Report) -> Result<Self, outbox::Error> {
        Ok(Self {
            subject: report.subject.clone(),
            is_brief: report.is_brief,
            cluster: kafka::cluster(client).await?,
            topics: kafka::topics(client).await?,
        })
    }
}

pub(super) async fn check(settings: &Settings, outboxes: &[Stored], report: &mut Report) {
    let names = BTreeSet::from_iter(outboxes.iter().flat_map(|one| one.topics.keys().map(String::as_str)));
    let names = Vec::from_iter(names);
    let (kafka, timeout) = (&settings.kafka, settings.relay.connect_timeout());
    let read =
        tokio::try_join!(admin::cluster_id(kafka, timeout), admin::describe_topics(kafka, &names, timeout));
    let (cluster, present) = match read {
        Ok(found) => found,
        Err(error) => return report.problem(telemetry::chain(&error), "check that the brokers are running"),
    };

    for outbox in outboxes {
        let mut results = Report::default();
        results.subject.clone_from(&outbox.subject);
        results.is_brief = outbox.is_brief;
        match outbox
            .cluster
            .as_ref()
            .map(|own| (own, admin::compare_clusters(kafka, own, cluster.as_deref())))
        {
            Some((_, Err(foreign))) => results.problem(foreign, FOREIGN_CLUSTER_FIX),
            compared => {
                if let Some((id, _)) = compared {
                    results.ok(format_args!("the outbox belongs to the Kafka cluster {id}"));
                }
                for (name, stored) in &outbox.topics {
                    if let Some(present) = present.get(name) {
                        check_topic(settings, name, stored, present, &mut results);
                    }
                }
            }
        }
        report.append(results);
    }
}

fn check_topic(
    settings: &Settings,
    name: &str,
    stored: &StoredTopic,
    present: &TopicDescription,
    report: &mut Report,
) {
    let StoredTopic { topic_id, partitions, partitioner, .. } = stored;
    // A publisher binds a recreated topic afresh.
    if topic_id.zip(present.id).is_some_and(|(stored, present)| stored != present) {
        return;
    }
    if let Some(set) = settings.kafka.explicit_partitioner().filter(|set| set.name() != partitioner) {
        report.problem(
            format_args!(
                "topic {name} is stored with the partitioner {partitioner}, and {} would move its keys",
                set.name()
            ),
            "remove `kafka.client.partitioner`, because publishers use each topic's stored one",
        );
    }

    let Some(surplus) = Surplus::of(name, stored, present.id, present.partitions) else {
        return report
            .ok(format_args!("topic {name} is hashed with {partitioner} over {partitions} partitions"));
    };
    let command = surplus.adoption.subcommand();
    let fix = format!("check with `brewctl {command} --dry-run`, and then run `brewctl {command}`");
    match surplus.problem {
        None => report.warning(surplus, fix),
        Some(Problem::Restored) => report.problem(surplus, fix),
        Some(Problem::Unchecked) => {
            report.problem(surplus, format_args!("grant the publishers Read on the topic; or {fix}"));
        }
    }
}
