//! Kafka: the only room that names the client library. Knows no Postgres.

pub mod admin;
mod client_log;
mod consumer;
mod dead_letter;
mod delivery;
mod embedded;
mod ends;
mod group;
mod headers;
mod options;
mod partition;
mod processing;
mod producer;
mod reader;
mod received;
mod redrive;
mod retention;

use rdkafka::error::{KafkaError, RDKafkaErrorCode};

pub use consumer::{
    ApplyError, ConsumeMode, Consumer, ConsumerOptions, Consumption, HeldBack, wait_for_topics,
};
pub use dead_letter::DeadLetters;
pub use delivery::{Delivery, Tally};
pub use embedded::EmbeddedBroker;
pub use ends::Ends;
pub use group::{Committed, Group, Offsets};
pub use headers::Headers;
pub use options::{KafkaOptions, parse_brokers};
pub use partition::partition_of;
pub use processing::Processing;
pub use producer::{Ack, Avoided, Producer, ProducerFailure, Record, RefusedReason, SendOutcome};
pub use reader::{Piece, RangeReader, fold, follow, read_all, read_from};
pub use received::Received;
pub use redrive::{Letter, dead_letters, redrive};
pub use retention::{RetentionFuture, is_compacted, retention_asker, retentions};

/// What went wrong with Kafka.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The client's word.
    #[error("kafka: {context}")]
    Kafka {
        /// What was being done.
        context: &'static str,
        /// The client's word.
        source: KafkaError,
    },
    /// The broker did not answer a metadata request in time.
    #[error("no broker is reachable at {0} or at its advertised addresses")]
    BrokerAway(String),
    /// A topic was not read to its end in time.
    #[error(
        "topic `{topic}`: timed out reading partitions {partitions:?} to the end; a transaction may still \
         be open"
    )]
    EndNotReached {
        /// Which topic.
        topic: String,
        /// Those that have more.
        partitions: Vec<i32>,
    },
    /// A topic is not as declared.
    #[error("topic `{topic}` has {found} partition(s), expected {declared}")]
    PartitionCount {
        /// Which topic.
        topic: String,
        /// What the broker says.
        found: usize,
        /// What the settings say.
        declared: usize,
    },
    /// A topic's configuration could not be read.
    #[error("topic `{topic}`: {problem}")]
    Configuration {
        /// Which topic.
        topic: String,
        /// What is wrong with it.
        problem: String,
    },
    /// A topic that should be there is not.
    #[error("topic `{0}` does not exist")]
    NoTopic(String),
    /// A dead letter could not be written, and the record it is about must not be lost.
    #[error("dead letter for {0} could not be written")]
    DeadLetter(String),
    /// A background thread of this room panicked: a fault of the program.
    #[error("a Kafka call panicked")]
    Panicked(#[from] tokio::task::JoinError),
}

impl Error {
    /// The error to report if `event` shows that a broker was reached and refused the connection.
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
                // It may be a password.
                KafkaError::ClientConfig(result, why, name, _) => {
                    KafkaError::ClientConfig(result, why, name, "...".to_owned())
                }
                other => other,
            };
            Self::Kafka { context, source }
        }
    }
}
