//! A property test: no record of another producer stops a consumer or a command, and a redrive reproduces it.
//! `BREW_FAULT_SEED` chooses other records.

use brew_outbox::consumer::{Consumer, Failure, Message, each};
use fastrand::Rng;
use messaging::{Headers, Offsets, Received, Record, group::Group, reader::RangeReader};
use serde_json::Value;

use crate::harness::BREW;

const RECORDS: usize = 150;
const NAMES: &str = "event-id outbox-id outbox-source event-type aggregate-id outbox-tombstone outbox-created-at id \
    ce_id traceparent redriven-from dead-letter-reason dead-letter-at dead-letter-origin dead-letter-consumer";

fn bytes(rng: &mut Rng, topic: &str) -> Option<Vec<u8>> {
    Some(match rng.u8(..8) {
        0 => return None,
        1 => Vec::new(),
        2 => format!("{topic}/{}/{}", rng.i8(-1..7), i64::MAX).into(),
        3 => uuid::Uuid::from_u128(rng.u128(..)).to_string().into(),
        4 => rng.i64(..).to_string().into(),
        5 => "a\0\u{1b}[2J'\"<é\n".repeat(rng.usize(1..200)).into(),
        _ => (0..rng.u8(1..)).map(|_| rng.u8(..)).collect(),
    })
}

fn record<'a>(rng: &mut Rng, topic: &'a str) -> Record<'a> {
    let key = bytes(rng, topic);
    let value = bytes(rng, topic);
    let partition = Some(rng.usize(..6));
    let mut headers = Headers::default();
    for _ in 0..rng.u8(..12) {
        let known = rng.choice(Vec::from_iter(NAMES.split(' '))).unwrap();
        let name = if rng.bool() { known.into() } else { bytes(rng, topic).unwrap_or_default() };
        headers = headers.with_nullable(name, bytes(rng, topic).as_deref());
    }
    Record {
        partition,
        has_null_key: key.is_none(),
        has_null_value: value.is_none(),
        ..Record::new(topic, key.unwrap_or_default().leak(), value.unwrap_or_default().leak(), headers)
    }
}

/// Reads the records from the offsets `from` on, and moves those offsets to the end.
async fn read_new(topic: &str, from: &mut Offsets) -> Vec<Received> {
    let to = Group::new(&testkit::kafka(), "test").unwrap().ends(&[topic.to_owned()]).await.unwrap();
    let mut reader = RangeReader::new(&testkit::kafka(), topic, from, &to);
    let mut records = Vec::new();
    while let Some(batch) = reader.next_batch().await.unwrap() {
        records.extend(batch);
    }
    *from = to;
    records.sort_by_key(|record| record.place());
    records
}

#[tokio::test]
async fn any_record_passes_through_the_consumer_and_the_commands_unchanged() {
    let mut rng = Rng::with_seed(std::env::var("BREW_FAULT_SEED").map_or(1, |seed| seed.parse().unwrap()));
    let kafka = testkit::kafka();
    let name = &*format!("eu.{}", uuid::Uuid::new_v4()).leak();
    let topic = testkit::topic(&kafka, Some(name)).await;
    let database = testkit::database([outbox::migrations("loans"), inbox::migrations()].concat()).await;
    testkit::send(&kafka, (0..RECORDS).map(|_| record(&mut rng, &topic)).collect()).await;
    database.execute(&format!("select outbox_append('book-1', '{topic}', '1')")).await;
    testkit::drain(&database.url, &kafka).await;
    let mut offsets = Offsets::default();
    let originals = read_new(&topic, &mut offsets).await;
    let brew = async |arguments: &str| {
        let servers = [("DATABASE_URL", database.url.as_str()), ("KAFKA_BROKERS", &kafka.brokers)];
        let run = testkit::run_to_end(BREW, &Vec::from_iter(arguments.split(' ')), &servers).await;
        assert!(run.status.success(), "{arguments}: {}", String::from_utf8_lossy(&run.stderr));
        assert!(!run.stdout.contains(&0x1b), "{arguments} printed an escape character");
        String::from_utf8(run.stdout).unwrap()
    };

    let mut consumer =
        Consumer::new(name, &database.pool().await, &kafka, &[&topic]).event_id_header("event-id");
    consumer.options.dead_letter_aggregates_wait = true;
    let reject = each(async |_, _: Message<'_, Value>| Err(Failure::dead_letter("rejected")));
    assert_eq!(consumer.drain(reject).await.unwrap().dead_letters, originals.len() as u64);

    let listed: Vec<Value> = serde_json::from_str(&brew("dlq list --json").await).unwrap();
    assert_eq!(listed.len(), originals.len());
    brew("dlq list").await;
    for letter in &listed[..3] {
        brew(&format!("dlq show {topic}.{name}.dlq {}", letter["at"].as_str().unwrap())).await;
    }
    assert!(brew("outbox find book-1").await.contains("dead-lettered"));
    assert!(brew("outbox verify").await.contains("verified     1"));

    brew("dlq redrive --all").await;
    let copies = read_new(&topic, &mut offsets).await;
    assert_eq!(copies.len(), originals.len());
    for (mut copy, original) in copies.into_iter().zip(originals) {
        copy.offset = copy.first_place().offset;
        copy.headers.pop();
        assert_eq!(copy, original);
    }
    assert_eq!(brew("dlq list --json").await, "[]\n");
}
