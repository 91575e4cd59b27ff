//! Small batches, in one request for all partitions of a broker.
//!
//! librdkafka sends a request for each partition (its issue 1700). Where rows come one by one, that is most of what
//! the relay and the broker do, so there a client takes over that sends one for all (`docs/decisions/0025`).

use std::{
    collections::{BTreeSet, HashMap},
    fmt::Display,
    sync::{Arc, OnceLock},
    time::Duration,
};

use confluent_kafka::{
    common::{
        Error, KafkaFuture,
        header::{RecordHeader, RecordHeaders},
        serialization::ByteArraySerializer,
    },
    producer::{KafkaProducer, Producer as _, ProducerConfig, ProducerRecord, RecordMetadata},
};
use tokio::{
    runtime::Handle,
    time::{Instant, timeout_at},
};

use super::{Ack, Place, Producer, ProducerFailure, Record, SendOutcome};

/// Where a request has more records than this, or more bytes, one for each partition costs nothing to speak of.
const FEW: usize = 100;
const FEW_BYTES: usize = 128 * 1024;

/// The client is left alone for so long after it has failed, or not come; twice as long each time.
const REST: Duration = Duration::from_secs(10);
const LONGEST_REST: Duration = Duration::from_secs(600);

/// The client for small batches, once there was one to send and it has seen the broker.
#[derive(Default)]
pub(super) struct Together {
    /// What to make it with. None: it cannot be had.
    settings: Option<HashMap<String, String>>,
    client: Arc<OnceLock<Client>>,
    pub(super) rest: Rest,
}

/// Until when the client is not asked for: where it fails and the other does not, each new producer would try it again.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Rest {
    until: Option<Instant>,
    length: Duration,
}

impl Rest {
    fn begin(&mut self) {
        self.length = (self.length * 2).clamp(REST, LONGEST_REST);
        self.until = Some(Instant::now() + self.length);
    }

    fn is_over(&self) -> bool {
        self.until.is_none_or(|until| until <= Instant::now())
    }
}

impl Together {
    pub(super) fn new(settings: Option<HashMap<String, String>>) -> Self {
        Self { settings, ..Self::default() }
    }

    /// After a batch, which went `well` or not.
    pub(super) fn sent(&mut self, well: bool) {
        if well { self.rest = Rest::default() } else { self.rest.begin() }
    }

    /// The client, if it is there. If not, it is made, aside: nobody waits for it.
    fn client(&mut self, topic: &str) -> Option<&Client> {
        if self.client.get().is_none()
            && self.rest.is_over()
            && let Some(settings) = self.settings.clone()
        {
            self.rest.begin();
            let (client, topic) = (self.client.clone(), topic.to_owned());
            tokio::spawn(async move {
                match Client::connect(&settings, &topic).await {
                    Ok(made) => drop(client.set(made)),
                    Err(error) => {
                        tracing::info!(
                            %error,
                            "failed to connect the small-batch client; using one produce request per partition"
                        );
                    }
                }
            });
        }
        self.client.get()
    }
}

impl Producer {
    /// The client that takes `records` in one request, if they are a batch for it.
    ///
    /// In such a batch no key comes twice, so nothing overtakes a record that failed, whatever the client does; and the
    /// next begins when all of this one is acknowledged. A partition that has not answered lately is left to
    /// [`send_but`](Producer::send_but), which finds those that take no writes and goes on without them.
    pub(super) fn in_one_request(
        &mut self,
        records: &[Record<'_>],
        places: &[Option<Place>],
    ) -> Option<&Client> {
        let topic = records.first().filter(|_| records.len() <= FEW)?.topic;
        let (now, mut keys) = (Instant::now(), BTreeSet::new());
        let fit = records.iter().zip(places).all(|(record, place)| {
            let warm = self.sendable(record, *place).is_ok_and(|place| !self.is_cold(place, now));
            warm && keys.insert(record.key)
        });
        let bytes: usize = records.iter().map(Record::bytes).sum();
        if fit && bytes <= FEW_BYTES { self.together.client(topic) } else { None }
    }
}

/// Sends a batch as one request to each broker. Dropped, it drops what is not sent.
pub(super) struct Client(Arc<KafkaProducer<Vec<u8>, Vec<u8>>>);

impl Client {
    /// A client that has found `topic`.
    async fn connect(settings: &HashMap<String, String>, topic: &str) -> Result<Self, Error> {
        let settings = ProducerConfig::new(settings)?;
        let (key, value) = (ByteArraySerializer::default(), ByteArraySerializer::default());
        let client = Self(Arc::new(KafkaProducer::new(settings, key, value)?));
        client.0.partitions_for(topic).await?;
        Ok(client)
    }

    /// Sends `records`, which belong to `places`, and waits for their acks, or until `deadline`. After any failure the
    /// [`Producer`] must be retired; the next finds out what is wrong, and with which record.
    pub(super) async fn send(
        &self,
        records: Vec<Record<'_>>,
        places: &[Option<Place>],
        deadline: Instant,
    ) -> SendOutcome {
        let mut acks = vec![None; records.len()];
        let mut reports = Vec::with_capacity(records.len());
        let mut failure = match timeout_at(deadline, self.reported(records, &mut reports)).await {
            Ok(reported) => reported.err(),
            Err(_) => Some(ProducerFailure::Deadline),
        };
        for (position, report) in reports.iter().enumerate().filter(|(_, report)| report.is_done()) {
            match where_it_is(report).await {
                Ok(ack) => {
                    if !places[position].is_some_and(|place| place.holds(ack)) {
                        failure.get_or_insert(ProducerFailure::PartitionsChanged);
                    }
                    acks[position] = Some(ack);
                }
                Err(error) => drop(failure.get_or_insert(error)),
            }
        }
        SendOutcome { acks, refused: Vec::new(), failure }
    }

    /// Returns when each record has its report, or one could not be handed over.
    async fn reported(
        &self,
        records: Vec<Record<'_>>,
        reports: &mut Vec<KafkaFuture<RecordMetadata>>,
    ) -> Result<(), ProducerFailure> {
        for record in records {
            let pairs = record.headers.pairs();
            let headers = pairs.map(|(name, value)| RecordHeader::new(name.to_owned(), Some(value.to_vec())));
            let record = ProducerRecord::with_partition_key_headers(
                record.topic.to_owned(),
                // The client reckons it from the key, as we did, and from what it knows of the topic.
                None,
                Some(record.key),
                Some(record.payload),
                RecordHeaders::with_header_iter(headers),
            );
            reports.push(
                KafkaProducer::send(&self.0, record.map_err(transient)?, None).await.map_err(transient)?,
            );
            fail::fail_point!("producer-enqueued", |_| std::process::abort());
        }
        fail::fail_point!("producer-all-enqueued", |_| std::process::abort());
        self.0.flush().await.map_err(transient)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let client = self.0.clone();
        // Without a runtime its task is gone, too.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { client.close_with_timeout(Duration::ZERO).await });
        }
    }
}

/// Where a record is, if that is certain.
async fn where_it_is(report: &KafkaFuture<RecordMetadata>) -> Result<Ack, ProducerFailure> {
    let metadata = report.get().await.map_err(transient)?;
    Ack::certain(metadata.partition(), metadata.offset())
}

fn transient(error: impl Display) -> ProducerFailure {
    ProducerFailure::Transient(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Headers, KafkaOptions};

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// One record for each key.
    fn batch<'a>(topic: &'a str, keys: &'a [String], payload: &'a [u8]) -> Vec<Record<'a>> {
        let record =
            |key: &'a String| Record { topic, key: key.as_bytes(), payload, headers: Headers::default() };
        keys.iter().map(record).collect()
    }

    fn goes_together(producer: &mut Producer, records: &[Record<'_>]) -> bool {
        let places = producer.topics.places(records.iter().map(|record| (record.topic, record.key)));
        producer.in_one_request(records, &places).is_some()
    }

    /// A topic, and a producer that has sent it `sent` batches of `keys`, until its client for small ones was there.
    async fn ready(keys: &[String]) -> (String, Producer, usize) {
        let topic = testkit::topic(&testkit::kafka(), None).await;
        let options = KafkaOptions::new(testkit::kafka().brokers);
        let mut producer = Producer::connect(&options, "test", TIMEOUT).await.unwrap();
        let mut sent = 0;
        while !goes_together(&mut producer, &batch(&topic, keys, b"")) {
            send(&mut producer, batch(&topic, keys, sent.to_string().as_bytes())).await;
            sent += 1;
            assert!(sent < 10_000, "the client for small batches is not made");
        }
        (topic, producer, sent)
    }

    async fn send(producer: &mut Producer, records: Vec<Record<'_>>) {
        let outcome = producer.send(records, Instant::now() + TIMEOUT).await;
        assert!(outcome.failure.is_none() && outcome.acks.iter().all(Option::is_some), "{outcome:?}");
    }

    #[tokio::test]
    async fn a_key_stays_in_order_whichever_client_sends_it() {
        let keys: Vec<String> = (0..40).map(|key| key.to_string()).collect();
        let (topic, mut producer, sent) = ready(&keys).await;
        let all = sent + 40;
        for number in sent..all {
            // Each fourth is too large for one request, for its number of records.
            let times = if number % 4 == 0 { 3 } else { 1 };
            let payload = number.to_string();
            let each = std::iter::repeat_n(batch(&topic, &keys, payload.as_bytes()), times);
            let records: Vec<Record<'_>> = each.flatten().collect();
            assert_eq!(goes_together(&mut producer, &records), times == 1);
            send(&mut producer, records).await;
        }
        producer.retire().await;
        let written = testkit::read(&topic).await;
        for key in &keys {
            let of_key = written.iter().filter(|record| record.key == key.as_bytes());
            let mut numbers: Vec<usize> =
                of_key.map(|record| String::from_utf8_lossy(&record.payload).parse().unwrap()).collect();
            assert!(numbers.is_sorted(), "{numbers:?}");
            numbers.dedup();
            assert_eq!(numbers, (0..all).collect::<Vec<_>>());
        }
    }

    #[tokio::test]
    async fn what_one_request_could_disorder_or_hold_up_does_not_go_in_one() {
        let keys = ["1".to_owned(), "2".to_owned()];
        let (topic, mut producer, _) = ready(&keys).await;
        let (large, twice) = (vec![b'x'; FEW_BYTES + 1], [keys[0].clone(), keys[0].clone()]);
        let elsewhere = testkit::topic(&testkit::kafka(), None).await;
        producer.refresh_topics(TIMEOUT).await.unwrap();
        assert!(goes_together(&mut producer, &batch(&topic, &keys, b"x")));
        assert!(!goes_together(&mut producer, &batch(&topic, &twice, b"x")), "a key that comes twice");
        assert!(!goes_together(&mut producer, &batch(&topic, &keys, &large)), "many bytes");
        assert!(
            !goes_together(&mut producer, &batch(&elsewhere, &keys, b"x")),
            "partitions not known to answer"
        );
        producer.send_one_by_one(true);
        assert!(!goes_together(&mut producer, &batch(&topic, &keys, b"x")), "records that are to go alone");
        producer.retire().await;
    }

    #[tokio::test]
    async fn after_a_failure_the_next_producer_leaves_the_client_alone() {
        let keys = ["1".to_owned(), "2".to_owned()];
        let (topic, mut failed, _) = ready(&keys).await;
        failed.together.sent(false);
        let mut next = Producer::connect(&failed.options, "test", TIMEOUT).await.unwrap();
        next.avoid(failed.avoided());
        failed.retire().await;
        for _ in 0..3 {
            send(&mut next, batch(&topic, &keys, b"x")).await;
        }
        assert!(!goes_together(&mut next, &batch(&topic, &keys, b"x")));
        assert!(Arc::strong_count(&next.together.client) == 1, "it is being made");
        next.together.rest = Rest::default();
        goes_together(&mut next, &batch(&topic, &keys, b"x"));
        assert!(Arc::strong_count(&next.together.client) == 2, "it is not made when its time has come");
        next.retire().await;
    }
}
