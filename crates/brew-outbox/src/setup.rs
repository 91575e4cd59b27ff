//! Creates the outbox and inbox tables, and Kafka topics.

use std::time::Duration;

use messaging::{
    KafkaOptions,
    admin::{self, TopicSpec},
};

use crate::Error;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Creates or upgrades the outbox and inbox tables. It is safe to call this at every start, from several replicas at
/// once.
///
/// `name` becomes the `outbox-source` header, and must match `[a-z][a-z0-9-]{0,62}`. If `url` has a parameter such as
/// `?schema=brew`, the tables are created in that Postgres schema.
///
/// # Errors
/// Returns an error if the URL or the name is invalid, or if the database reports an error. The database is unchanged
/// in that case.
pub async fn migrate(url: &str, name: &str) -> Result<(), Error> {
    url.parse::<database::ConnectionString>()?;
    let migrations = [outbox::migrations(name), inbox::migrations()].concat();
    let client = outbox::connection::connect_for_command(url).await?;
    let schema = outbox::connection::own_schema(&client, url).await?;
    Ok(outbox::install::install(&client, &migrations, schema.as_deref()).await?)
}

/// Creates a topic unless it exists. The topic gets `kafka.partitions` partitions and a week's retention. Its
/// replication factor is the number of brokers, up to 3, or the cluster's default if that is higher.
///
/// # Errors
/// Returns an error if the broker is unreachable or refuses to create the topic.
pub async fn create_topic(kafka: &KafkaOptions, name: &str) -> Result<(), Error> {
    create_if_missing(kafka, name, |spec| spec).await
}

pub(crate) async fn create_if_missing(
    kafka: &KafkaOptions,
    name: &str,
    adjust: fn(TopicSpec) -> TopicSpec,
) -> Result<(), Error> {
    if let Some(spec) = admin::spec_if_missing(kafka, name).await? {
        admin::create(kafka, &[adjust(spec)], TIMEOUT).await?;
    }
    Ok(())
}
