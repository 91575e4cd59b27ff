//! The consumer loop applies every valid record and dead-letters the invalid ones.

use std::{
    num::NonZeroUsize,
    sync::{Arc, Mutex},
};

use events::{header, topic::dead_letter};
use futures::{
    TryFutureExt,
    future::{Either, MapOk, Ready, ok},
};
use messaging::{
    Headers, Received, Record,
    consumer::{ApplyError, ConsumeMode, Consumer, ConsumerOptions, Consumption, HeldBack, Progress, Step},
};
use telemetry::Reason;
use tokio_util::sync::CancellationToken;

const NAME: &str = "tester";

async fn topic_with(payloads: &[&str]) -> String {
    let options = testkit::kafka();
    let topic = testkit::topic(&options, Some(NAME)).await;
    let batch: Vec<Record<'_>> = payloads
        .iter()
        .map(|payload| {
            Record::new(&topic, b"one-key", payload.as_bytes(), Headers::default().with("kept", b"\xff\x00"))
        })
        .collect();
    testkit::send(&options, batch).await;
    topic
}

pub(crate) fn options(topic: &str) -> ConsumerOptions {
    ConsumerOptions {
        group: format!("{topic}-group"),
        topics: vec![topic.to_owned()],
        members: NonZeroUsize::MIN,
        batch_max_records: 100,
        batch_wait_ms: 50,
        dead_letter_aggregates_wait: false,
    }
}

fn consumer(topic: &str, mode: ConsumeMode) -> Consumer {
    Consumer::new(&testkit::kafka(), &options(topic), NAME, mode).unwrap()
}

fn decode(record: &Received) -> Result<String, String> {
    let text = String::from_utf8(record.payload.clone()).map_err(|error| error.to_string())?;
    if text.starts_with("unreadable") { Err(format!("cannot read {text}")) } else { Ok(text) }
}

pub(crate) fn ignore_dead_letter(_: Received) -> std::future::Ready<Result<(), ApplyError>> {
    std::future::ready(Ok(()))
}

type Stepped<F> = Either<Ready<Result<Progress, ApplyError>>, MapOk<F, fn(Vec<HeldBack>) -> Progress>>;

/// Simulates a database that accepts every step, and calls `apply` only for batches with records.
pub(crate) fn records_only<T, F>(
    apply: impl Fn(Vec<Arc<T>>) -> F,
) -> impl Fn(Vec<Arc<T>>, Vec<Step>) -> Stepped<F>
where
    F: Future<Output = Result<Vec<HeldBack>, ApplyError>>,
{
    move |records, _steps| match records.is_empty() {
        true => Either::Left(ok(Progress::Applied(Vec::new()))),
        false => Either::Right(apply(records).map_ok(Progress::Applied as _)),
    }
}

/// Consumes `topic` to its end and calls `apply` for each batch. Returns the payloads of the accepted batches in order.
async fn consume(
    topic: &str,
    apply: impl Fn(&[Arc<String>]) -> Result<(), ApplyError>,
) -> (Vec<String>, Consumption) {
    let seen = Mutex::new(Vec::new());
    let apply = |batch: Vec<Arc<String>>| {
        let outcome = apply(&batch);
        if outcome.is_ok() {
            seen.lock().unwrap().extend(batch.iter().map(|text| text.to_string()));
        }
        std::future::ready(outcome.map(|()| Vec::new()))
    };
    let token = CancellationToken::new();
    let totals = consumer(topic, ConsumeMode::UntilIdle)
        .run(decode, records_only(apply), ignore_dead_letter, token)
        .await
        .unwrap();
    (seen.into_inner().unwrap(), totals)
}

#[tokio::test]
async fn restarted_consumer_does_not_receive_records_that_it_already_applied() {
    let topic = topic_with(&["a", "b", "c"]).await;
    let (seen, totals) = consume(&topic, |_| Ok(())).await;
    assert_eq!(seen, ["a", "b", "c"]);
    assert_eq!(totals, Consumption { records: 3, dead_letters: 0 });
    let (seen, _) = consume(&topic, |_| Ok(())).await;
    assert!(seen.is_empty(), "redelivered: {seen:?}");
}

/// The test's records are larger than the consumer's `fetch.message.max.bytes`, and fill its prefetch queue.
#[tokio::test]
async fn consumer_applies_records_that_are_close_to_the_topic_size_limit() {
    let large: Vec<String> = ["b", "c", "d"].map(|fill| fill.repeat(950_000)).into();
    let payloads = ["a", &large[0], &large[1], &large[2], "e"];
    let (seen, totals) = consume(&topic_with(&payloads).await, |_| Ok(())).await;
    assert!(seen == payloads, "{:?}", seen.iter().map(String::len).collect::<Vec<_>>());
    assert_eq!(totals, Consumption { records: 5, dead_letters: 0 });
}

#[tokio::test]
async fn consumer_dead_letters_bad_records_and_applies_the_others_in_order() {
    let topic = topic_with(&["a", "unreadable-1", "b", "bad-2", "c", "bad-3", "d"]).await;
    let refuse = |batch: &[Arc<String>]| {
        let bad = batch.iter().find(|text| text.starts_with("bad"));
        bad.map_or(Ok(()), |text| {
            Err(ApplyError::data(Reason::quoting("a constraint", format!("constraint on {text}"))))
        })
    };
    let (seen, totals) = consume(&topic, refuse).await;
    assert_eq!(seen, ["a", "b", "c", "d"]);
    assert_eq!(totals, Consumption { records: 7, dead_letters: 3 });

    let dead = testkit::read(&dead_letter(&topic, NAME)).await;
    let reasons: Vec<(String, &str)> = dead
        .iter()
        .map(|record| {
            (String::from_utf8(record.payload.clone()).unwrap(), record.header(header::DEAD_REASON).unwrap())
        })
        .collect();
    assert_eq!(
        reasons,
        [
            ("unreadable-1".to_owned(), "cannot read unreadable-1"),
            ("bad-2".to_owned(), "constraint on bad-2"),
            ("bad-3".to_owned(), "constraint on bad-3"),
        ]
    );
    for record in &dead {
        assert_eq!(record.key, b"one-key");
        assert_eq!(record.headers[0].pair(), ("kept", &b"\xff\x00"[..]));
        assert!(record.header(header::DEAD_ORIGIN).unwrap().starts_with(&topic));
        assert_eq!(record.header(header::DEAD_CONSUMER), Some(NAME));
        assert!(record.header(header::DEAD_AT).unwrap().contains('T'));
    }
}

#[tokio::test]
async fn consumer_retries_a_batch_after_transient_errors_and_loses_no_record() {
    let topic = topic_with(&["a", "b", "c"]).await;
    let attempts = Mutex::new(0);
    let fail_twice = |_: &[Arc<String>]| {
        let mut attempts = attempts.lock().unwrap();
        *attempts += 1;
        match *attempts {
            1 => Err(ApplyError::unavailable(Reason::plain("away"))),
            2 => Err(ApplyError::conflict(Reason::plain("deadlock"))),
            _ => Ok(()),
        }
    };
    let (seen, totals) = consume(&topic, fail_twice).await;
    assert_eq!(seen, ["a", "b", "c"]);
    assert_eq!(totals.dead_letters, 0);
}

#[tokio::test]
async fn consumer_commits_no_offset_if_it_is_stopped_during_a_database_outage() {
    let topic = topic_with(&["a"]).await;
    let shutdown = CancellationToken::new();
    let stop = shutdown.clone();
    let always_fail = |_: Vec<Arc<String>>| {
        stop.cancel();
        std::future::ready(Err(ApplyError::unavailable(Reason::plain("away"))))
    };
    let consumer = consumer(&topic, ConsumeMode::Forever);
    let totals = consumer.run(decode, records_only(always_fail), ignore_dead_letter, shutdown).await.unwrap();
    assert_eq!(totals.records, 0);
    let (seen, _) = consume(&topic, |_| Ok(())).await;
    assert_eq!(seen, ["a"]);
}

/// With `dead_letter_aggregates_wait`, the records after a bad record are dead-lettered too. `on_dead_letter` must
/// succeed before `apply` receives those later records.
#[tokio::test]
async fn consumer_handles_no_later_record_until_the_dead_letter_callback_succeeds() {
    let topic = topic_with(&["a", "bad", "b", "unreadable", "c"]).await;
    let (recorded, applied, attempts) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()), Mutex::new(0));
    let apply = |batch: Vec<Arc<String>>| {
        let recorded = recorded.lock().unwrap();
        let outcome = if batch.iter().any(|text| text.as_str() == "bad") {
            Err(ApplyError::data(Reason::plain("bad")))
        } else {
            let is_blocked = recorded.iter().any(|payload| payload == "bad");
            let reasons = batch.iter().map(|_| is_blocked.then(|| "waits behind bad".to_owned()));
            let held = HeldBack::of(reasons);
            if held.is_empty() {
                applied.lock().unwrap().extend(batch.iter().map(|text| text.to_string()));
            }
            Ok(held)
        };
        std::future::ready(outcome)
    };
    let on_dead_letter = |record: Received| {
        *attempts.lock().unwrap() += 1;
        // The first call of this callback fails. The consumer must retry it before it handles another record.
        let is_first_attempt = *attempts.lock().unwrap() == 1;
        if !is_first_attempt {
            recorded.lock().unwrap().push(String::from_utf8(record.payload).unwrap());
        }
        std::future::ready(if is_first_attempt {
            Err(ApplyError::unavailable(Reason::plain("away")))
        } else {
            Ok(())
        })
    };
    let options = ConsumerOptions { dead_letter_aggregates_wait: true, ..options(&topic) };
    let consumer = Consumer::new(&testkit::kafka(), &options, NAME, ConsumeMode::UntilIdle).unwrap();
    let totals =
        consumer.run(decode, records_only(&apply), on_dead_letter, CancellationToken::new()).await.unwrap();
    assert_eq!(totals, Consumption { records: 5, dead_letters: 4 });
    assert_eq!(*applied.lock().unwrap(), ["a"]);
    assert_eq!(*recorded.lock().unwrap(), ["unreadable", "bad"]);
    let dead = testkit::read(&dead_letter(&topic, NAME)).await;
    let dead: Vec<_> =
        dead.iter().map(|record| (record.payload.as_slice(), record.header(header::DEAD_REASON))).collect();
    assert_eq!(
        dead,
        [
            (b"unreadable".as_slice(), Some("cannot read unreadable")),
            (b"bad", Some("bad")),
            (b"b", Some("waits behind bad")),
            (b"c", Some("waits behind bad")),
        ]
    );
}
