//! A record is unchanged after it is dead-lettered and then redriven (sent back to its original topic).

use std::{collections::BTreeMap, time::Duration};

use events::{Place, header, topic::dead_letter};
use messaging::{
    Header, Received, Record,
    dead_letter::{DeadLetter, DeadLetters, redrive},
    producer::Producer,
};
use tokio::time::Instant;

const NAME: &str = "tester";
const TIMEOUT: Duration = Duration::from_secs(20);

/// Headers that are easy to corrupt: invalid UTF-8, a repeated name, an empty value, and a name that Brew also adds to
/// dead letters.
const HEADERS: [(&str, &[u8]); 6] = [
    (header::EVENT_ID, b"\xff\x00\xfe"),
    ("twice", b"1"),
    ("twice", b"2"),
    ("empty", b""),
    (header::DEAD_REASON, b"of another life"),
    (header::TRACEPARENT, b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"),
];

async fn send(topic: &str, records: &[(&[u8], &[u8])]) {
    let mut producer = Producer::connect(&testkit::kafka(), "test", TIMEOUT).await.unwrap();
    let headers = || HEADERS.iter().map(|(name, value)| (*name, *value)).collect();
    let batch: Vec<Record<'_>> =
        records.iter().map(|(key, payload)| Record::new(topic, key, payload, headers())).collect();
    let outcome = producer.send(batch, Instant::now() + TIMEOUT).await;
    assert_eq!(outcome.acks.iter().flatten().count(), records.len(), "{outcome:?}");
}

async fn write_dead_letters(records: &[Received]) {
    let mut letters: Vec<_> = records.iter().map(|record| (record, "no reason".to_owned())).collect();
    DeadLetters::new(&testkit::kafka(), NAME).write(&mut letters).await.unwrap();
}

/// Returns each record's latest dead letter, in the order in which the records were first published.
async fn latest_dead_letters(topic: &str) -> Vec<DeadLetter> {
    let letters = testkit::read(&dead_letter(topic, NAME)).await.into_iter().filter_map(DeadLetter::read);
    let latest: BTreeMap<_, _> = letters.map(|letter| (letter.first_place.clone(), letter)).collect();
    latest.into_values().collect()
}

async fn redrive_all(letters: &[DeadLetter]) {
    let outcome = redrive(&testkit::kafka(), &letters[0].origin.topic, letters, TIMEOUT).await.unwrap();
    assert_eq!(outcome.acks.iter().flatten().count(), letters.len(), "{outcome:?}");
}

/// The key, payload and headers are preserved. The redrive adds only the `redriven-from` header.
#[tokio::test]
async fn redriven_record_matches_the_original_record() {
    let topic = testkit::topic(&testkit::kafka(), Some(NAME)).await;
    // A record near the size limit must still fit after the redrive adds its `redriven-from` header.
    let large = vec![b'x'; 1_000_000 - 1024 - 400];
    send(&topic, &[(b"\xff\x00key", b"\x00\xffpayload"), (b"order-1", &large)]).await;
    let originals = testkit::read(&topic).await;
    write_dead_letters(&originals).await;
    redrive_all(&latest_dead_letters(&topic).await).await;

    let all = testkit::read(&topic).await;
    assert_eq!(all.len(), 4);
    for original in &originals {
        let copy =
            all.iter().find(|record| record.key == original.key && record.offset != original.offset).unwrap();
        assert_eq!(copy.partition, original.partition);
        assert_eq!(copy.payload, original.payload);
        let added = Header::new(header::REDRIVEN_FROM, Some(original.place().to_string().as_bytes()));
        assert_eq!(copy.headers, [original.headers.clone(), vec![added]].concat());
        assert_eq!(copy.first_place(), original.place());
    }
}

#[tokio::test]
async fn redriven_record_that_is_dead_lettered_again_keeps_its_original_position() {
    let topic = testkit::topic(&testkit::kafka(), Some(NAME)).await;
    send(&topic, &[(b"order-1", b"a"), (b"order-1", b"b")]).await;
    let originals = testkit::read(&topic).await;
    write_dead_letters(&originals).await;
    // Write the dead letters twice, as a consumer does if it crashes before it commits its offsets.
    write_dead_letters(&originals).await;
    let first = latest_dead_letters(&topic).await;
    assert_eq!(first.len(), 2);
    redrive_all(&first).await;
    // Dead-letter both redriven records again, in reverse order. They must still be listed in their original order.
    let redriven = testkit::read(&topic).await.split_off(2);
    write_dead_letters(&[redriven[1].clone(), redriven[0].clone()]).await;

    let second = latest_dead_letters(&topic).await;
    let payloads: Vec<&[u8]> = second.iter().map(|letter| letter.received.payload.as_slice()).collect();
    assert_eq!(payloads, [b"a", b"b"]);
    for ((letter, original), redriven) in second.iter().zip(&originals).zip(&redriven) {
        assert_eq!((&letter.first_place, &letter.origin), (&original.place(), &redriven.place()));
    }
    // A record has one `redriven-from` header, however often it is redriven.
    redrive_all(&second).await;
    let last = testkit::read(&topic).await.split_off(4);
    assert_eq!(
        last.iter().map(|record| &record.headers).collect::<Vec<_>>(),
        [&redriven[0].headers, &redriven[1].headers]
    );
}

#[tokio::test]
async fn record_without_a_key_can_be_dead_lettered_and_redriven() {
    let topic = testkit::topic(&testkit::kafka(), Some(NAME)).await;
    let place = Place { topic: topic.clone(), partition: 3, offset: 7 };
    let headers: [(&[u8], Option<&[u8]>); 3] =
        [(b"null", None), (b"empty", Some(b"")), (b"\xff", Some(b"1"))];
    let record = Received::new(place, None, None, headers);
    assert_eq!(record.aggregate(), None);
    tokio::time::timeout(TIMEOUT, write_dead_letters(std::slice::from_ref(&record)))
        .await
        .expect("the keyless record to be dead-lettered");
    redrive_all(&latest_dead_letters(&topic).await).await;

    let mut copy = testkit::read(&topic).await.remove(0);
    assert_eq!(copy.headers.pop().unwrap().name, header::REDRIVEN_FROM);
    assert_eq!(copy, Received { offset: 0, ..record });
}

#[tokio::test]
async fn redrive_succeeds_for_a_dead_letter_above_the_default_size_limit() {
    let large = messaging::KafkaOptions { max_message_bytes: 3_000_000, ..testkit::kafka() };
    let topic = testkit::topic(&large, Some("large")).await;
    let payload = vec![b'x'; 2_000_000];
    let record = Record::new(&topic, b"a", &payload, Default::default());
    testkit::send(&large, vec![record]).await;
    let received = testkit::read(&topic).await.remove(0);
    let mut writer = DeadLetters::new(&large, "large");
    let mut unwritten = vec![(&received, "unreadable".to_owned())];
    testkit::until("the dead letter", async || writer.write(&mut unwritten).await.ok()).await;
    let letter = testkit::read(&events::topic::dead_letter(&topic, "large")).await.remove(0);
    let letter = DeadLetter::read(letter).unwrap();

    let timeout = std::time::Duration::from_secs(30);
    let outcome = redrive(&testkit::kafka(), &topic, &[letter], timeout).await.unwrap();
    assert_eq!(outcome.why(), None);
    assert!(testkit::read(&topic).await[1].payload == payload);
}
