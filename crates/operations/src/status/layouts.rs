//! Compares each outbox's stored cluster and layouts with Kafka.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use futures::future::join_all;
use messaging::{
    KafkaOptions,
    admin::{self, TopicDescription},
    layout::{Coverage, Layout, Writer, sample},
};
use outbox::{
    connector::is_spill,
    kafka::{Problem, StoredTopic, Surplus},
};

use super::{Finding, Kind, Outbox};
use crate::{
    Database, Error, Result,
    advice::Advisor,
    stored_kafka::StoredKafka,
    timed::{self, ReadError},
};

/// Kafka is queried again after this time, or as soon as an outbox has stored something else.
const INTERVAL: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(4);
/// The most topics whose records are read in one comparison. For the others, their publishers' check counts.
const MAX_SAMPLES: usize = 8;

type Stored = Vec<(Database, StoredKafka)>;

/// Remembers the last comparison.
#[derive(Default)]
pub(super) struct Reader {
    compared: Vec<(String, StoredKafka)>,
    compared_at: Option<Instant>,
    found: InKafka,
    findings: Vec<Finding>,
}

/// What Kafka has reported about itself, and about the outboxes' topics.
#[derive(Default, PartialEq, Eq)]
struct InKafka {
    cluster: Option<String>,
    topics: BTreeMap<String, TopicDescription>,
}

impl InKafka {
    async fn query(stored: &Stored, kafka: &KafkaOptions) -> Result<Self> {
        if stored.is_empty() {
            return Ok(Self::default());
        }
        let names =
            BTreeSet::from_iter(stored.iter().flat_map(|(_, one)| one.topics.keys().map(String::as_str)));
        let names = Vec::from_iter(names);
        let (cluster, topics) = tokio::try_join!(
            admin::cluster_id(kafka, TIMEOUT),
            admin::describe_topics(kafka, &names, TIMEOUT)
        )?;
        Ok(Self { cluster, topics })
    }
}

impl Reader {
    pub(super) async fn read(
        &mut self,
        outboxes: &[Outbox],
        kafka: &KafkaOptions,
        advisor: &Advisor,
    ) -> Result<Vec<Finding>, ReadError> {
        let stored: Stored = outboxes
            .iter()
            .filter_map(|outbox| {
                Some((outbox.database.clone(), outbox.backlog.as_ref().ok()?.kafka.clone()?))
            })
            .filter(|(_, stored)| *stored != StoredKafka::default())
            .collect();
        let named =
            Vec::from_iter(stored.iter().map(|(database, stored)| (database.name.clone(), stored.clone())));

        if self.compared != named || self.compared_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
            let found = InKafka::query(&stored, kafka).await;
            let found = found.map_err(|error| ReadError::of("the outboxes' topics in Kafka", &error))?;
            // A sample opens four clients, and a topic can keep its unused partitions for months.
            let is_conclusive = self.findings.iter().all(|finding| finding.kind != Kind::UncheckedTopic);
            if self.compared != named || self.found != found || !is_conclusive {
                self.findings = compare(&stored, &found, kafka, advisor).await;
            }
            self.compared = named;
            self.found = found;
            self.compared_at = Some(Instant::now());
        }
        Ok(self.findings.clone())
    }
}

async fn compare(stored: &Stored, found: &InKafka, kafka: &KafkaOptions, advisor: &Advisor) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut topics = Vec::new();
    for (database, stored) in stored {
        if let Some(own) = &stored.cluster
            && let Err(detail) = admin::compare_clusters(kafka, own, found.cluster.as_deref())
        {
            let command = format!("brewctl doctor{}", advisor.for_outbox(database));
            let summary = format!("{}: another cluster", database.name);
            findings.push(Finding::new(Kind::ForeignCluster, summary, command).because(detail));
        } else {
            topics.extend(GrownTopic::find(database, stored, &found.topics));
        }
    }

    topics.sort_by_key(|topic| topic.surplus.problem != Some(Problem::Unchecked));
    let unsampled = topics.split_off(topics.len().min(MAX_SAMPLES));
    let sampled = join_all(topics.into_iter().map(|topic| topic.check(kafka))).await;
    findings.extend(sampled.into_iter().flatten().chain(unsampled).map(|topic| topic.finding(advisor)));
    merged(findings)
}

/// Hundreds of tenants can share a topic, so this keeps the first finding of each kind, and counts the others.
fn merged(findings: Vec<Finding>) -> Vec<Finding> {
    let kinds = [Kind::ForeignCluster, Kind::StoppedTopic, Kind::UncheckedTopic, Kind::UnusedPartitions];
    let first_of = |kind| {
        let mut all = findings.iter().filter(|finding| finding.kind == kind);
        let mut first = all.next()?.clone();
        if let others @ 1.. = all.count() {
            first.summary += &format!(", and {others} more like it");
        }
        Some(first)
    };
    kinds.into_iter().filter_map(first_of).collect()
}

/// One outbox's topic that has a surplus.
struct GrownTopic<'a> {
    database: &'a Database,
    stored: &'a StoredTopic,
    surplus: Surplus,
}

impl<'a> GrownTopic<'a> {
    fn find(
        database: &'a Database,
        stored: &'a StoredKafka,
        present: &BTreeMap<String, TopicDescription>,
    ) -> Vec<Self> {
        let grown = stored.topics.iter().filter_map(|(name, stored)| {
            let present = present.get(name)?;
            Some(Self {
                database,
                stored,
                surplus: Surplus::of(name, stored, present.id, present.partitions)?,
            })
        });
        grown.collect()
    }

    /// Does the publishers' check with this command's rights. Returns `None` if `repartition` has run meanwhile.
    async fn check(mut self, kafka: &KafkaOptions) -> Option<Self> {
        if self.surplus.problem == Some(Problem::Restored) {
            return Some(self);
        }
        match timed::within(3 * TIMEOUT, self.sample(kafka)).await {
            Ok(problem) => self.surplus.problem = problem,
            Err(Error::Outbox(outbox::Error::LayoutChanged(_))) => return None,
            Err(error) => {
                tracing::warn!(error = telemetry::chain(&error), "cannot sample a topic");
                self.surplus.problem = Some(Problem::Unchecked);
            }
        }
        Some(self)
    }

    async fn sample(&self, kafka: &KafkaOptions) -> Result<Option<Problem>> {
        let topic = &self.surplus.adoption.topic;
        let StoredTopic { topic_id, partitions, partitioner, cuts, .. } = self.stored;
        let layout = Layout::from_stored(*topic_id, *partitions, partitioner, cuts)
            .map_err(|error| Error::Invalid(error.to_string()))?;
        let client = self.database.open().await?;
        let name = client.query_typed_one("select outbox_source_name()", &[]).await?.try_get(0)?;
        let writer = Writer { name, is_connector: is_spill(&client).await? };

        let sample = sample(kafka, topic, &layout, &writer, TIMEOUT).await?;
        if outbox::kafka::topic(&client, topic).await?.is_none_or(|now| now.partitions != *partitions) {
            return Err(outbox::Error::LayoutChanged(topic.clone()).into());
        }

        if sample.exceeds(*partitions) {
            return Ok(Some(Problem::Restored));
        }
        Ok((sample.has_records_beyond && sample.coverage != Coverage::Complete).then_some(Problem::Unchecked))
    }

    fn finding(&self, advisor: &Advisor) -> Finding {
        let (kind, label) = match self.surplus.problem {
            None => (Kind::UnusedPartitions, "unused partitions"),
            Some(Problem::Restored) => (Kind::StoppedTopic, "stopped topic"),
            Some(Problem::Unchecked) => (Kind::UncheckedTopic, "unchecked topic"),
        };
        let options = advisor.for_outboxes_with(self.database);
        let command = format!("brewctl {} --dry-run{options}", self.surplus.adoption.subcommand());
        Finding::new(kind, format!("{}: {label}", self.database.name), command).because(&self.surplus)
    }
}
