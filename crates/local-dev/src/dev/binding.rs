//! Decides whether `brewctl dev` may publish an outbox to its Kafka, and stores that cluster in the outbox.
//!
//! A local address proves nothing, because it can be a tunnel to a shared database. The outbox's stored cluster shows
//! where its events belong instead.

use anyhow::{Context, bail};
use events::header;
use messaging::{KafkaOptions, Offsets, admin, reader::RangeReader};
use operations::{Database, outbox_move::move_outbox};
use tokio_postgres::Client;

use super::{KAFKA_TIMEOUT, addresses::Addresses, servers::Consent};
use crate::profile::kafka_options;

/// This also reads an outbox from before the column existed.
const STORED_CLUSTER: &str = "select to_jsonb(control) ->> 'kafka_cluster' from outbox_control control";
const LAST_PUBLISHED: &str =
    "select topic, event_id::text from outbox where published_at is not null order by id desc limit 1";
/// A row in one of these shows that the outbox has a writer or a publisher.
const TABLES_OF_USE: [&str; 3] = ["outbox", "outbox_timers", "outbox_replicas"];
/// The last published event is searched in this many offsets at the end of each partition.
const SEARCHED_OFFSETS: i64 = 1000;

/// The permission to publish the databases' outboxes to one cluster.
pub(super) struct Binding {
    databases: Vec<Database>,
    cluster: String,
}

impl Binding {
    /// Changes nothing, so it must run before `migrate`. `own_cluster` is the id of this folder's broker.
    /// Returns `None` for a broker that reports no id, which publishers do not check either.
    pub(super) async fn check(
        addresses: &Addresses,
        own_cluster: &str,
        consent: Consent,
    ) -> anyhow::Result<Option<Self>> {
        let kafka = kafka_options(&addresses.brokers.value)?;
        let databases = addresses.databases();
        let cluster = admin::cluster_id(&kafka, KAFKA_TIMEOUT).await.context("cannot connect to Kafka")?;
        let Some(cluster) = cluster else { return Ok(None) };
        if addresses.database.is_own || consent == Consent::ToAnyOutbox {
            return Ok(Some(Self { databases, cluster }));
        }

        let consequence =
            format!("`brewctl dev` would send its events to the cluster {cluster}, and to no other");
        let local_fix = "If the database is yours alone, pass --yes once. Otherwise unset DATABASE_URL";
        for outbox in outboxes(&databases).await? {
            let client = outbox.open().await?;
            match (stored_cluster(&client).await?, consent) {
                (Some(stored), _) if stored == cluster || stored == own_cluster => {}
                (Some(stored), Consent::ToRemoteServers) => bail!(
                    "the outbox of DATABASE_URL belongs to the Kafka cluster {stored}, but {consequence}. Correct \
                     KAFKA_BROKERS, or see `brewctl outbox move --dry-run`"
                ),
                (Some(stored), _) => bail!(
                    "the outbox of DATABASE_URL belongs to the Kafka cluster {stored}, but {consequence}. {local_fix}"
                ),
                (None, Consent::None)
                    if is_used(&client).await? && !was_published_to(&client, &kafka).await? =>
                {
                    bail!("the outbox of DATABASE_URL is already in use, and {consequence}. {local_fix}")
                }
                (None, _) => {}
            }
        }
        Ok(Some(Self { databases, cluster }))
    }

    /// Does not wait for the first send, so that the next run recognises an outbox that this run has created.
    pub(super) async fn store(self) -> anyhow::Result<()> {
        let decider = database::Decider { who: "brewctl dev", why: "" };
        for outbox in outboxes(&self.databases).await? {
            move_outbox(&outbox, &self.cluster, decider, false)
                .await
                .context("cannot store Kafka's cluster id")?;
        }
        Ok(())
    }
}

async fn outboxes(databases: &[Database]) -> anyhow::Result<Vec<Database>> {
    let mut all = Vec::new();
    for database in databases {
        all.extend(Database::at(&database.url)?.expand().await?);
    }
    Ok(all)
}

async fn has_rows(client: &Client, table: &str) -> anyhow::Result<bool> {
    let exists = client.query_typed_one(&format!("select to_regclass('{table}') is not null"), &[]).await?;
    Ok(exists.try_get(0)?
        && !client.query_typed(&format!("select from {table} limit 1"), &[]).await?.is_empty())
}

async fn stored_cluster(client: &Client) -> anyhow::Result<Option<String>> {
    if !has_rows(client, "outbox_control").await? {
        return Ok(None);
    }
    Ok(client.query_typed_one(STORED_CLUSTER, &[]).await?.try_get(0)?)
}

async fn is_used(client: &Client) -> anyhow::Result<bool> {
    for table in TABLES_OF_USE {
        if has_rows(client, table).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether `kafka` has the outbox's last published event. An outbox of version 1.6.0 has no other sign of its cluster.
async fn was_published_to(client: &Client, kafka: &KafkaOptions) -> anyhow::Result<bool> {
    let Some(last) = client.query_typed(LAST_PUBLISHED, &[]).await?.pop() else { return Ok(false) };
    let topic: &str = last.try_get("topic")?;
    let event_id: &str = last.try_get("event_id")?;
    if !admin::topics(kafka, KAFKA_TIMEOUT).await?.contains_key(topic) {
        return Ok(false);
    }

    let ranges = admin::offsets(kafka, topic, KAFKA_TIMEOUT).await?;
    let starts = ranges.iter().map(|range| range.start.max(range.end - SEARCHED_OFFSETS));
    let starts: Offsets = (0..).zip(starts).map(|(partition, start)| (topic, partition, start)).collect();
    let ends: Offsets = (0..).zip(&ranges).map(|(partition, range)| (topic, partition, range.end)).collect();

    let mut reader = RangeReader::new(kafka, topic, &starts, &ends);
    while let Some(records) = reader.next_batch().await? {
        if records.iter().any(|record| record.header(header::EVENT_ID) == Some(event_id)) {
            return Ok(true);
        }
    }
    Ok(false)
}
