//! Keeps the services of Brew's example shop correct when a database is restored or events stop flowing.
//!
//! [`restore`] runs the **restore check**, which compares a database with Kafka. If the database has lost committed
//! transactions, the check rebuilds the lost data. [`progress`] lets order-service check that events are flowing, so
//! that an order does not time out merely because of an outage.

pub mod progress;
pub mod restore;

use database::{Migration, migration};
use messaging::{ApplyError, ConsumerOptions, Group, KafkaOptions, Offsets, RangeReader};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, QueryResult, Statement, Value};

/// A shop service as this crate sees it: its database, its input topics, and the one output topic to which its outbox
/// publishes.
#[derive(Clone)]
pub struct Service {
    name: &'static str,
    db: DatabaseConnection,
    kafka: KafkaOptions,
    consumer: ConsumerOptions,
    output_topic: String,
}

impl Service {
    /// Creates the description of a service. `name` is the consumer's name in the inbox.
    #[must_use]
    pub fn new(
        name: &'static str,
        db: &DatabaseConnection,
        kafka: &KafkaOptions,
        consumer: &ConsumerOptions,
        output_topic: &str,
    ) -> Self {
        Self {
            name,
            db: db.clone(),
            kafka: kafka.clone(),
            consumer: consumer.clone(),
            output_topic: output_topic.to_owned(),
        }
    }

    fn output(&self) -> &[String] {
        std::slice::from_ref(&self.output_topic)
    }

    /// Whether any committed input record lies between `from` and `to`. A gap between the offsets does not prove that
    /// such a record exists. Transaction markers, aborted records and expired records also take up offsets, and a
    /// consumer never commits those offsets.
    async fn has_input_between(&self, group: &Group, from: &Offsets, to: &Offsets) -> Result<bool, Error> {
        let from = group.starts(&self.consumer.topics).await?.zip(from, i64::max);
        for topic in &self.consumer.topics {
            if RangeReader::new(&self.kafka, topic, &from, to).next_batch().await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn dead_letter_topics(&self) -> Vec<String> {
        self.consumer.topics.iter().map(|topic| events::topic::dead_letter(topic, self.name)).collect()
    }
}

/// The reason why a restore check, or a check that events are flowing ([`progress::Probe`]), did not finish. Both
/// checks are safe to run again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A query failed.
    #[error("database error")]
    Database(#[from] DbErr),
    /// A Kafka request failed.
    #[error(transparent)]
    Kafka(#[from] messaging::Error),
    /// An operation on the inbox failed.
    #[error(transparent)]
    Inbox(#[from] inbox::Error),
    /// The service could not apply an event.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The column `restore_check.checkpoint` is invalid. It holds the Kafka offsets at which the restore check starts
    /// reading.
    #[error("invalid restore_check.checkpoint")]
    Checkpoint(#[from] serde_json::Error),
    /// This run of the restore check is no longer needed. Either another replica has finished the check, or the
    /// database was restarted or restored again during the run.
    #[error("the restore check was superseded")]
    Superseded,
    /// An old dump was restored over the existing database. The dump has no `restore_check` table, so the restore left
    /// the existing table in place. The Kafka offsets in that table are newer than the restored data, so they cannot be
    /// trusted.
    #[error(
        "a dump with an older schema was restored over this database; restore it into an empty one and migrate"
    )]
    PartialRestore,
    /// A check that events are flowing through the shop ([`progress::Probe`]) timed out. The string names the outbox,
    /// consumer or other service that did not catch up.
    #[error("still waiting for {0}")]
    Stalled(&'static str),
}

/// The migrations for the restore check's tables.
#[must_use]
pub fn migrations() -> Vec<Migration> {
    vec![migration!("recovery", "0001_create_restore_check")]
}

/// Runs one statement with a client-side timeout, so that it cannot hang if the server becomes unreachable.
async fn query<const N: usize>(
    db: &impl ConnectionTrait,
    sql: &str,
    values: [Value; N],
) -> Result<Vec<QueryResult>, DbErr> {
    database::with_timeout(db.query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)))
        .await
}
