//! Tests clients whose group coordinator moves to another broker while they fetch the committed offsets.

use std::{sync::Mutex, time::Duration};

use messaging::{
    Headers, Received, Record,
    consumer::{ConsumeMode, Consumer},
    group::Group,
};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use tokio_util::sync::CancellationToken;

use crate::{
    consumer::{ignore_dead_letter, options, records_only},
    false_ack::mock_cluster,
};

/// librdkafka does not retry an `OffsetFetch` request that fails with `NOT_COORDINATOR`. Without Brew's workaround, the
/// partitions would stay assigned but never be fetched.
#[tokio::test]
async fn consumer_still_reads_a_partition_after_an_offset_fetch_request_fails() {
    let (cluster, kafka) = mock_cluster("t");
    let record = Record::new("t", b"k", b"a", Headers::default());
    testkit::send(&kafka, vec![record]).await;
    let moved = RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_COORDINATOR;
    cluster.request_errors(RDKafkaApiKey::OffsetFetch, &[moved]);

    let consumer = Consumer::new(&kafka, &options("t"), "tester", ConsumeMode::Forever).unwrap();
    let (seen, read) = (Mutex::new(0), CancellationToken::new());
    let decode = |record: &Received| Ok::<_, String>(record.offset);
    let apply = |batch: Vec<_>| {
        *seen.lock().unwrap() += batch.len();
        read.cancel();
        std::future::ready(Ok(Vec::new()))
    };
    let consumed = consumer.run(decode, records_only(apply), ignore_dead_letter, read.clone());
    tokio::time::timeout(Duration::from_secs(60), consumed).await.expect("the record to be read").unwrap();
    assert_eq!(*seen.lock().unwrap(), 1);
}

#[tokio::test]
async fn group_reads_its_offsets_after_an_offset_fetch_request_fails() {
    let (cluster, kafka) = mock_cluster("t");
    let group = Group::new(&kafka, "tester").unwrap();
    group.commit([("t", 0, 7)].into_iter().collect(), String::new()).await.unwrap();
    let moved = RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_COORDINATOR;
    cluster.request_errors(RDKafkaApiKey::OffsetFetch, &[moved, moved]);

    let committed = group.committed(&["t".to_owned()]).await.unwrap();
    assert_eq!(committed.offsets.get("t", 0), 7);
}
