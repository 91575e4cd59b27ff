//! Finds out whether an outbox writes to the topic, and with which partition counts it has done so.

use std::collections::BTreeSet;

use database::Decider;
use messaging::{
    KafkaOptions, Partitioner,
    admin::TopicDescription,
    layout::{self, Coverage, Layout, MAX_CUTS, Sample},
    placement::{self, Placement},
};
use outbox::kafka::{self as stored, Binding, StoredTopic};
use tokio_postgres::{Client, error::SqlState, types::Type};

use super::{OutboxReport, REQUEST_TIMEOUT, Request, checks, on_outbox};
use crate::{Database, Error, Result};

/// An outbox that writes to the topic.
pub(super) struct Writer {
    pub(super) database: Database,
    /// The stored layout, or else the one that the outbox gets before the change.
    layout: Layout,
    /// The stored id of a topic that has been recreated since.
    outdated_id: Option<u128>,
    /// Whether a restore has undone a cut, or a publisher of 1.6.0 has used added partitions.
    pub(super) has_exceeded_count: bool,
    /// The counts in the `outbox-after` headers of its records.
    header_counts: BTreeSet<usize>,
    pub(super) is_paused_by_operator: bool,
}

impl Writer {
    /// Returns `None` if the outbox does not write to the topic.
    pub(super) async fn find(
        database: &Database,
        kafka: &KafkaOptions,
        request: &Request,
        topic: TopicDescription,
    ) -> Result<Option<Self>> {
        on_outbox(database, Self::inspect(database, kafka, request, topic)).await
    }

    async fn inspect(
        database: &Database,
        kafka: &KafkaOptions,
        request: &Request,
        topic: TopicDescription,
    ) -> Result<Option<Self>> {
        let name = request.topic.as_str();
        let mut client = database.open().await?;
        let row = client.query_typed_one("select outbox_source_name() as name", &[]).await?;
        let source = layout::Writer {
            name: row.try_get("name")?,
            is_connector: outbox::connector::is_spill(&client).await?,
        };

        let bound = stored::topic(&client, name).await?;
        let outdated_id = bound
            .as_ref()
            .and_then(|bound| bound.topic_id)
            .filter(|id| topic.id.is_some_and(|new| new != *id));
        let afresh = |partitioner| Layout {
            topic_id: topic.id,
            partitions: topic.partitions,
            partitioner,
            cuts: Vec::new(),
        };
        let layout = match &bound {
            Some(bound) if outdated_id.is_some() => afresh(layout_of(bound)?.partitioner),
            Some(bound) => layout_of(bound)?,
            None if has_written(&mut client, kafka, name, &source).await? => {
                afresh(partitioner_in_use(&client, kafka, name).await?)
            }
            None => return Ok(None),
        };
        checks::refuse_outdated_publishers(&client).await?;
        if layout.partitions > topic.partitions {
            return Err(Error::Invalid(format!("it has stored more partitions than {name} has")));
        }

        let mut writer = Self {
            database: database.clone(),
            layout,
            outdated_id,
            has_exceeded_count: false,
            header_counts: BTreeSet::new(),
            is_paused_by_operator: is_paused_by_operator(&client).await?,
        };
        // A publisher may not have checked the added partitions yet, so its finding alone is not enough.
        if writer.layout.partitions < topic.partitions {
            let sample = complete_sample(kafka, name, &writer.layout, &source).await?;
            let has_problem = bound.is_some_and(|bound| bound.problem.is_some());
            writer.has_exceeded_count = has_problem || sample.exceeds(writer.layout.partitions);
            writer.header_counts = sample.header_counts.iter().map(|count| *count as usize).collect();
        }

        let new_cuts = writer.counts_to_cut(writer.layout.partitions, request.partitions).len();
        if writer.layout.cuts.len() + new_cuts + usize::from(writer.has_exceeded_count) > MAX_CUTS {
            return Err(Error::Invalid(format!("the count of {name} can change at most {MAX_CUTS} times")));
        }
        Ok(Some(writer))
    }

    /// Stores the layout from before the change. Also ends the pause of a killed run, so that no event is delayed
    /// while this run waits for the consumer groups. Returns whether an operator's pause remains.
    pub(super) async fn prepare(
        &self,
        name: &str,
        topic: TopicDescription,
        decider: Decider<'_>,
    ) -> Result<bool> {
        let prepare = async {
            let mut client = self.database.open().await?;
            let partitioner = self.layout.partitioner.name();
            let binding = Binding { topic_id: topic.id, partitions: topic.partitions, partitioner };
            let bound = match self.outdated_id {
                Some(old_id) => stored::rebind_topic(&mut client, name, Some(old_id), binding).await?,
                None => stored::bind_topic(&mut client, name, binding).await?,
            };
            if topic.id.is_some() && bound.topic_id != topic.id {
                return Err(outbox::Error::LayoutChanged(name.to_owned()).into());
            }

            if let Some(unfinished) = stored::unfinished_repartition(&client).await? {
                let pause = stored::begin_cut(&mut client, unfinished, decider).await?;
                stored::abandon_cut(&mut client, &pause, decider).await?;
            }
            is_paused_by_operator(&client).await
        };
        on_outbox(&self.database, prepare).await
    }

    /// Opens a connection, and reads the layout that the outbox has now.
    pub(super) async fn open(&self, name: &str) -> Result<(Client, StoredTopic)> {
        let open = async {
            let client = self.database.open().await?;
            checks::refuse_outdated_publishers(&client).await?;
            let bound = stored::topic(&client, name).await?;
            Ok((client, bound.ok_or_else(|| outbox::Error::LayoutChanged(name.to_owned()))?))
        };
        on_outbox(&self.database, open).await
    }

    pub(super) async fn stored_count(&self, name: &str) -> Result<usize> {
        Ok(self.open(name).await?.1.partitions)
    }

    /// The counts that need a cut if the outbox goes from `stored` to `new` partitions, in ascending order.
    pub(super) fn counts_to_cut(&self, stored: usize, new: usize) -> BTreeSet<usize> {
        let used = self.header_counts.iter().copied().chain([stored]);
        used.filter(|count| (stored..new).contains(count)).collect()
    }

    pub(super) fn report(&self) -> OutboxReport {
        OutboxReport {
            name: self.database.name.clone(),
            partitions_before: self.layout.partitions,
            exceeded_count: self.has_exceeded_count,
            paused_by_operator: self.is_paused_by_operator,
        }
    }
}

async fn is_paused_by_operator(client: &Client) -> Result<bool> {
    let is_paused = outbox::admin::pause_reason(client).await?.is_some();
    Ok(is_paused && stored::unfinished_repartition(client).await?.is_none())
}

fn layout_of(bound: &StoredTopic) -> Result<Layout> {
    Layout::from_stored(bound.topic_id, bound.partitions, &bound.partitioner, &bound.cuts)
        .map_err(|error| Error::Invalid(error.to_string()))
}

/// Whether an outbox without a layout may have written to the topic before its upgrade. A doubt counts as yes, because
/// a needless cut costs only a short pause.
async fn has_written(
    client: &mut Client,
    kafka: &KafkaOptions,
    topic: &str,
    source: &layout::Writer,
) -> Result<bool> {
    // Connector mode stores no rows, and its records do not name their outbox.
    if source.is_connector {
        return Ok(true);
    }

    // Kafka can retain records for longer than the outbox retains their rows.
    let no_partitions =
        Layout { topic_id: None, partitions: 0, partitioner: Partitioner::default(), cuts: Vec::new() };
    if complete_sample(kafka, topic, &no_partitions, source).await?.has_own_records_beyond {
        return Ok(true);
    }

    // No index has the topic.
    let tx = database::session::begin(client).await?;
    tx.batch_execute("set local statement_timeout = '10s'").await?;
    match tx.query_typed_opt("select from outbox where topic = $1 limit 1", &[(&topic, Type::TEXT)]).await {
        Err(error) if error.code() == Some(&SqlState::QUERY_CANCELED) => Ok(true),
        found => Ok(found?.is_some()),
    }
}

/// Returns the partitioner that the topic's records show. If they fit both, the setting or another topic decides.
async fn partitioner_in_use(client: &Client, kafka: &KafkaOptions, topic: &str) -> Result<Partitioner> {
    match (placement::find(kafka, topic, REQUEST_TIMEOUT).await?, kafka.explicit_partitioner()) {
        (Placement::By(found), Some(set)) if found != set => Err(Error::Invalid(format!(
            "the records of {topic} were placed by {}, but kafka.client.partitioner is {}",
            found.name(),
            set.name()
        ))),
        (Placement::By(partitioner), _) | (_, Some(partitioner)) => Ok(partitioner),
        (Placement::Unknown, None) => {
            let other = stored::topics(client).await?.into_values().next();
            Ok(other.and_then(|other| Partitioner::from_property(&other.partitioner)).unwrap_or_default())
        }
        (Placement::Neither, None) => Err(Error::Invalid(format!(
            "the records of {topic} do not show its partitioner; set BREW__KAFKA__CLIENT__PARTITIONER to the \
             publisher's, which is {} by default",
            Partitioner::default().name()
        ))),
    }
}

async fn complete_sample(
    kafka: &KafkaOptions,
    topic: &str,
    layout: &Layout,
    source: &layout::Writer,
) -> Result<Sample> {
    let sample = layout::sample(kafka, topic, layout, source, REQUEST_TIMEOUT).await?;
    match sample.coverage {
        Coverage::Complete => Ok(sample),
        Coverage::Denied => Err(Error::Invalid(format!("the Kafka login needs Read on the topic {topic}"))),
        Coverage::TimedOut => Err(Error::Unfinished(format!("timed out reading the records of {topic}"))),
    }
}
