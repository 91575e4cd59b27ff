//! The error of this crate's Kafka operations.

use rdkafka::error::{KafkaError, RDKafkaErrorCode};

/// An error from a Kafka operation.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum Error {
    /// An error from librdkafka. `context` names the operation that failed.
    #[error("kafka: {context}")]
    Kafka { context: &'static str, source: KafkaError },
    /// No broker answered a metadata request in time. The string lists the bootstrap brokers.
    #[error("no broker is reachable at {0} or at its advertised addresses")]
    BrokerAway(String),
    /// A topic was not read to its end in time.
    #[error(
        "topic `{topic}`: timed out reading partitions {partitions:?} to the end; a transaction may still \
         be open"
    )]
    EndNotReached { topic: String, partitions: Vec<i32> },
    /// A topic's partition count differs from the configured one.
    #[error("topic `{topic}` has {found} partition(s), expected {declared}")]
    PartitionCount { topic: String, found: usize, declared: usize },
    /// A topic's configuration or metadata could not be read, or access to the topic was denied.
    #[error("topic `{topic}`: {problem}")]
    Configuration { topic: String, problem: String },
    /// A new topic would get fewer replicas than the cluster's default. `reason` is the broker's.
    #[error("topic `{topic}`: too few brokers are running for default.replication.factor: {reason}")]
    TooFewBrokers { topic: String, reason: String },
    /// The brokers belong to another cluster than the one to which the outbox has published.
    #[error(
        "the outbox belongs to the Kafka cluster {stored}, but the brokers at {brokers} are the cluster \
         {found}; correct the brokers, or see `brewctl outbox move --dry-run`"
    )]
    ForeignCluster { stored: String, found: String, brokers: String },
    /// A required topic does not exist.
    #[error("topic `{0}` does not exist")]
    NoTopic(String),
    /// A dead letter could not be written. The offset of the original record must not be committed.
    #[error("dead letter for {0} could not be written")]
    DeadLetter(String),
    /// A background thread of this crate panicked, which indicates a bug.
    #[error("a Kafka call panicked")]
    Panicked(#[from] tokio::task::JoinError),
}

impl Error {
    /// Whether Kafka's ACLs have denied a request about a consumer group or the cluster.
    #[must_use]
    pub fn is_denial(&self) -> bool {
        use RDKafkaErrorCode::{ClusterAuthorizationFailed, GroupAuthorizationFailed};
        matches!(
            self,
            Self::Kafka {
                source: KafkaError::AdminOp(GroupAuthorizationFailed | ClusterAuthorizationFailed)
                    | KafkaError::MetadataFetch(GroupAuthorizationFailed)
                    | KafkaError::OffsetFetch(GroupAuthorizationFailed),
                ..
            }
        )
    }

    /// If the librdkafka `event` reports a failed SASL login or TLS handshake, returns an error that says so. Returns
    /// `None` for any other event.
    pub(crate) fn refused_connection(event: &KafkaError) -> Option<Self> {
        let code = event.rdkafka_error_code()?;
        let context = match code {
            RDKafkaErrorCode::Authentication => {
                "SASL authentication failed; check the sasl_ settings in `kafka.client`"
            }
            RDKafkaErrorCode::SSL => "the TLS handshake failed; check the ssl_ settings in `kafka.client`",
            _ => return None,
        };
        Some(Self::Kafka { context, source: KafkaError::Global(code) })
    }

    pub(crate) fn kafka(context: &'static str) -> impl FnOnce(KafkaError) -> Self {
        move |source| {
            let source = match source {
                // Redact the setting's value, because it may be a password.
                KafkaError::ClientConfig(result, description, name, _) => {
                    KafkaError::ClientConfig(result, description, name, "...".to_owned())
                }
                other => other,
            };
            Self::Kafka { context, source }
        }
    }
}
