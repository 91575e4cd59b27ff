//! Changes a topic's stored partition count, and checks its records against the stored layout.

use std::time::Duration;

use database::Decider;
use messaging::{KafkaOptions, Received, admin, layout::Layout, reader::read_all};
use outbox::kafka::{self, Repartition};
use tokio_postgres::Client;

const TIMEOUT: Duration = Duration::from_secs(30);
const DECIDER: Decider<'static> = Decider { who: "a test", why: "to see what happens" };

/// Stores a cut that gives `topic` all its partitions, as the last steps of `brewctl outbox repartition` do.
///
/// # Panics
/// Panics if the topic is not bound, or if Postgres or Kafka returns an error.
pub async fn store_cut(outbox: &mut Client, options: &KafkaOptions, topic: &str) {
    let before = kafka::topic(outbox, topic).await.unwrap().expect("a bound topic");
    let partitions = admin::offsets(options, topic, TIMEOUT).await.unwrap().len();
    let wanted = Repartition { topic: topic.to_owned(), partitions };
    let pause = kafka::begin_cut(outbox, wanted, DECIDER).await.unwrap();
    kafka::wait_for_claims(outbox, TIMEOUT).await.unwrap();

    let ranges = admin::offsets(options, topic, TIMEOUT).await.unwrap();
    let mut cuts = before.cuts.clone();
    cuts.push(ranges[..before.partitions].iter().map(|range| range.end).collect());
    kafka::store_cut(outbox, &pause, &before, &cuts, DECIDER).await.unwrap();
}

/// Makes `id` the outbox's cluster, as `brewctl outbox move` does.
///
/// # Panics
/// Panics if Postgres returns an error.
pub async fn move_outbox(outbox: &mut Client, id: &str) {
    kafka::move_to(outbox, id, TIMEOUT, DECIDER).await.unwrap();
}

/// Reads the records whose partition, offset and `outbox-after` header agree with the stored layout. Only these are
/// certain to be consumed in order. They are returned in that order, and all with partition 0.
///
/// # Panics
/// Panics if the topic is not bound, or if Postgres or Kafka returns an error.
pub async fn read_by_layout(outbox: &Client, options: &KafkaOptions, topic: &str) -> Vec<Received> {
    let stored = kafka::topic(outbox, topic).await.unwrap().expect("a bound topic");
    let records = read_all(options, topic, TIMEOUT).await.unwrap();

    let mut ordered = Vec::new();
    for period in 0..=stored.cuts.len() {
        let (earlier, later) = stored.cuts.split_at(period);
        let count = later.first().map_or(stored.partitions, Vec::len);
        let layout = Layout::from_stored(stored.topic_id, count, &stored.partitioner, earlier).unwrap();
        let belongs = |record: &&Received| {
            let partition = layout.partition_of(&record.key);
            let start = earlier.last().and_then(|ends| ends.get(partition)).copied().unwrap_or(0);
            let end = later.first().map_or(i64::MAX, |ends| ends[partition]);
            record.partition as usize == partition
                && (start..end).contains(&record.offset)
                && record.predecessors() == layout.predecessors(&record.key)
        };
        ordered
            .extend(records.iter().filter(belongs).map(|record| Received { partition: 0, ..record.clone() }));
    }
    ordered
}
