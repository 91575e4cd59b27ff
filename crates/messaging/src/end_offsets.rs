//! Polls the end offsets of a topic.

use std::{sync::Arc, time::Duration};

use rdkafka::{Offset, TopicPartitionList, consumer::Consumer as _};

use crate::{Error, KafkaOptions, admin, plain_client::LongLived};

/// A client that polls one topic's end offsets. It reuses its connection and covers all partitions with one request, so
/// frequent polling puts little load on the broker.
pub struct Ends {
    consumer: Arc<LongLived>,
    topic: String,
    partitions: i32,
    timeout: Duration,
}

impl Ends {
    /// Creates a client for `topic`. `timeout` applies to this call and to each later request.
    pub async fn of(options: &KafkaOptions, topic: &str, timeout: Duration) -> Result<Self, Error> {
        let found = admin::topics(options, timeout).await?.get(topic).copied();
        let partitions = found.ok_or_else(|| Error::NoTopic(topic.to_owned()))?;
        Ok(Self {
            consumer: Arc::new(LongLived::new(options, options.long_lived_client("brew-ends"))?),
            topic: topic.to_owned(),
            partitions: i32::try_from(partitions).unwrap_or(i32::MAX),
            timeout,
        })
    }

    /// The topic's name.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// Returns the sum of the partitions' end offsets. Without transactions, that is the number of records ever written
    /// to the topic. Retries while a partition has no leader.
    pub async fn sum(&self) -> Result<i64, Error> {
        admin::retry_while_leaderless(self.timeout, || self.fetch_sum()).await
    }

    async fn fetch_sum(&self) -> Result<i64, Error> {
        let timeout = self.timeout;
        let mut request = TopicPartitionList::new();
        for partition in 0..self.partitions {
            // `offsets_for_times` treats the offset in the request as a timestamp to look up. The special value
            // `Offset::End` requests the partition's end offset.
            request
                .add_partition_offset(&self.topic, partition, Offset::End)
                .map_err(Error::kafka("failed to add a partition to the offset request"))?;
        }
        let response =
            self.consumer.run(move |client| Ok(client.offsets_for_times(request, timeout))).await?;
        let mut sum = 0;
        for partition in response.map_err(Error::kafka("failed to fetch end offsets"))?.elements() {
            partition.error().map_err(Error::kafka("failed to fetch a partition's end offset"))?;
            sum += match partition.offset() {
                Offset::Offset(end) => end,
                // The partition has no records yet.
                _ => 0,
            };
        }
        Ok(sum)
    }
}
