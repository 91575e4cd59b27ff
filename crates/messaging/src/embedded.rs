//! An in-process broker for machines without Kafka, based on librdkafka's mock cluster.
//!
//! It speaks the Kafka protocol and keeps up to 5 MiB per partition in memory. It is not suitable for testing
//! durability or producer idempotence.

use std::time::Duration;

use rdkafka::{
    mocking::MockCluster,
    producer::DefaultProducerContext,
    types::{RDKafkaApiKey, RDKafkaRespErr},
};

use crate::Error;

/// A running embedded broker. Dropping it stops the broker.
pub struct EmbeddedBroker(MockCluster<'static, DefaultProducerContext>);

impl EmbeddedBroker {
    /// Starts a broker on a free loopback port. `topics` lists each topic's name and partition count.
    pub fn start(topics: &[(String, usize)]) -> Result<Self, Error> {
        let cluster = MockCluster::new(1).map_err(Error::kafka("failed to start the embedded broker"))?;
        for (topic, partitions) in topics {
            let partitions = i32::try_from(*partitions).unwrap_or(i32::MAX);
            cluster
                .create_topic(topic, partitions, 1)
                .map_err(Error::kafka("failed to create a topic on the embedded broker"))?;
        }
        Ok(Self(cluster))
    }

    /// The broker's address as `host:port`.
    #[must_use]
    pub fn brokers(&self) -> String {
        self.0.bootstrap_servers()
    }

    /// Stores the next `accepted` produce requests, and fails the `refused` ones after them as out of order. A real
    /// broker refuses every request after a gap in the sequence, but this one checks sequences only in transactions.
    pub fn break_sequence(&self, accepted: usize, refused: usize) {
        let mut errors = vec![RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR; accepted];
        errors.resize(accepted + refused, RDKafkaRespErr::RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER);

        self.0.clear_request_errors(RDKafkaApiKey::Produce);
        self.0.request_errors(RDKafkaApiKey::Produce, &errors);
    }

    /// Fails the next produce requests as a broker without LZ4 does. For tests.
    pub fn refuse_compression(&self, requests: usize) {
        let error = RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNSUPPORTED_FOR_MESSAGE_FORMAT;
        self.0.clear_request_errors(RDKafkaApiKey::Produce);
        self.0.request_errors(RDKafkaApiKey::Produce, &vec![error; requests]);
    }

    /// Removes or restores a partition's leader. For tests.
    pub fn set_leader(&self, topic: &str, partition: usize, has_leader: bool) -> Result<(), Error> {
        let partition = i32::try_from(partition).unwrap_or(i32::MAX);
        self.0
            .partition_leader(topic, partition, has_leader.then_some(1))
            .map_err(Error::kafka("failed to change a partition leader on the embedded broker"))
    }

    /// Delays every later response by `latency`. For tests.
    pub fn delay(&self, latency: Duration) -> Result<(), Error> {
        self.0
            .broker_round_trip_time(1, latency)
            .map_err(Error::kafka("failed to set the embedded broker's latency"))
    }
}
