//! Tests consumer groups with several members. In some tests each member is a separate `Consumer`, and in others one
//! `Consumer` runs all members.

use std::{
    collections::BTreeMap,
    num::NonZeroUsize,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use messaging::{
    Headers, Received, Record,
    consumer::{ApplyError, ConsumeMode, Consumer, ConsumerOptions, Progress},
};
use rdkafka::{
    ClientConfig, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    producer::{FutureProducer, FutureRecord, Producer as _},
};
use telemetry::Reason;
use tokio::{sync::Notify, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use crate::consumer::{ignore_dead_letter, records_only};

/// In the concurrency test, a member that has started a batch waits this long for the other member to start one too.
const OVERLAP_WAIT: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const PARTITIONS: i32 = 6;
/// The number of distinct keys. Each `produce` call sends one record per key, which is enough to reach every partition.
const KEYS: i64 = 120;
/// The concurrency test calls `produce` until two members apply batches at the same time. It fails if this many calls
/// are not enough.
const MAX_ROUNDS: i64 = 50;

fn options(topic: &str) -> ConsumerOptions {
    ConsumerOptions {
        group: format!("{topic}-group"),
        topics: vec![topic.to_owned()],
        members: NonZeroUsize::MIN,
        batch_max_records: 10,
        batch_wait_ms: 5,
        dead_letter_aggregates_wait: false,
    }
}

/// Sends one record for each key.
async fn produce(topic: &str) {
    let keys: Vec<String> = (0..KEYS).map(|n| format!("key-{n}")).collect();
    let batch: Vec<Record<'_>> =
        keys.iter().map(|key| Record::new(topic, key.as_bytes(), b"{}", Headers::default())).collect();
    testkit::send(&testkit::kafka(), batch).await;
}

/// The number of records that a member has applied, and whether the member's simulated database is unavailable.
#[derive(Default)]
struct MemberState {
    seen: AtomicI64,
    unavailable: AtomicBool,
}

/// Starts a member that counts its applied records in `state`.
fn member(topic: &str, state: &Arc<MemberState>, shutdown: &CancellationToken) -> JoinHandle<()> {
    let consumer = Consumer::new(&testkit::kafka(), &options(topic), "tester", ConsumeMode::Forever).unwrap();
    let (state, shutdown) = (Arc::clone(state), shutdown.clone());
    tokio::spawn(async move {
        let decode = |_: &Received| Ok::<_, String>(());
        let apply = |batch: Vec<Arc<()>>| {
            let unavailable = state.unavailable.load(Relaxed);
            if !unavailable {
                state.seen.fetch_add(batch.len() as i64, Relaxed);
            }
            std::future::ready(if unavailable {
                Err(ApplyError::unavailable(Reason::plain("away")))
            } else {
                Ok(Vec::new())
            })
        };
        consumer.run(decode, records_only(apply), ignore_dead_letter, shutdown).await.unwrap();
    })
}

/// Reads the group's offsets without joining it.
#[derive(Clone)]
struct Group {
    topic: String,
    client: Arc<BaseConsumer>,
}

impl Group {
    fn of(topic: &str) -> Self {
        let client = ClientConfig::new()
            .set("bootstrap.servers", testkit::kafka().brokers)
            .set("group.id", options(topic).group)
            .create()
            .unwrap();
        Self { topic: topic.to_owned(), client: Arc::new(client) }
    }

    /// The committed offset of each partition, or 0 if it is missing or not known yet.
    async fn committed(&self) -> Vec<i64> {
        let Self { topic, client } = self.clone();
        let request = tokio::task::spawn_blocking(move || {
            let mut list = TopicPartitionList::new();
            list.add_partition_range(&topic, 0, PARTITIONS - 1);
            let found = client.committed_offsets(list, REQUEST_TIMEOUT).unwrap_or_default();
            found.elements().iter().map(|item| item.offset().to_raw().unwrap_or_default().max(0)).collect()
        });
        request.await.unwrap()
    }

    /// Waits until the committed offsets add up to `produced`.
    async fn wait_until_committed(&self, produced: i64, stage: &str) {
        testkit::until(stage, async || {
            (self.committed().await.iter().sum::<i64>() == produced).then_some(())
        })
        .await;
    }
}

/// A joining member takes over some partitions at their committed offsets. A leaving member must not commit offsets for
/// partitions that it no longer owns, because the new owner has advanced them.
#[tokio::test]
async fn member_that_leaves_the_group_does_not_rewind_the_offsets_of_another_member() {
    let topic = testkit::topic(&testkit::kafka(), Some("tester")).await;
    let group = Group::of(&topic);
    let (first_state, second_state) = (Arc::<MemberState>::default(), Arc::<MemberState>::default());
    let (stop_first, stop_second) = (CancellationToken::new(), CancellationToken::new());
    let mut produced = KEYS;
    produce(&topic).await;
    let first = member(&topic, &first_state, &stop_first);
    group.wait_until_committed(produced, "the first member, alone").await;

    let second = member(&topic, &second_state, &stop_second);
    while second_state.seen.load(Relaxed) == 0 {
        produce(&topic).await;
        produced += KEYS;
        group.wait_until_committed(produced, "both members").await;
    }
    stop_first.cancel();
    first.await.unwrap();
    assert_eq!(group.committed().await.iter().sum::<i64>(), produced, "the first member rewound offsets");
    produce(&topic).await;
    produced += KEYS;
    group.wait_until_committed(produced, "the second member, alone").await;
    stop_second.cancel();
    second.await.unwrap();
    assert_eq!(group.committed().await.iter().sum::<i64>(), produced);
    let seen = first_state.seen.load(Relaxed) + second_state.seen.load(Relaxed);
    assert!(seen >= produced, "{seen} of {produced} were applied");
}

/// A member pauses its partitions while its database is unavailable. If such a partition is revoked and later assigned
/// again, the member must resume reading it.
#[tokio::test]
async fn group_member_resumes_a_paused_partition_after_losing_and_regaining_it() {
    let topic = testkit::topic(&testkit::kafka(), Some("tester")).await;
    let group = Group::of(&topic);
    let (first_state, second_state) = (Arc::<MemberState>::default(), Arc::<MemberState>::default());
    let (stop_first, stop_second) = (CancellationToken::new(), CancellationToken::new());
    produce(&topic).await;
    let first = member(&topic, &first_state, &stop_first);
    group.wait_until_committed(KEYS, "the first member, alone").await;

    first_state.unavailable.store(true, Relaxed);
    produce(&topic).await;
    let second = member(&topic, &second_state, &stop_second);
    let has_applied = async || (second_state.seen.load(Relaxed) > 0).then_some(());
    testkit::until("the second member to apply a record", has_applied).await;
    first_state.unavailable.store(false, Relaxed);
    group.wait_until_committed(2 * KEYS, "both members").await;
    stop_second.cancel();
    second.await.unwrap();
    produce(&topic).await;
    group.wait_until_committed(3 * KEYS, "the first member, with all partitions again").await;
    stop_first.cancel();
    first.await.unwrap();
}

/// Runs a consumer with two members, and returns each key's offsets in the order in which they were applied.
/// `before_batch` is awaited before each batch is applied.
async fn consume(
    topic: &str,
    mode: ConsumeMode,
    before_batch: impl AsyncFn(),
    shutdown: CancellationToken,
) -> Seen {
    let options = ConsumerOptions { members: NonZeroUsize::new(2).unwrap(), ..options(topic) };
    let consumer = Consumer::new(&testkit::kafka(), &options, "tester", mode).unwrap();
    let seen = Mutex::new(Seen::new());
    let decode = |record: &Received| Ok::<_, String>((record.aggregate().unwrap().to_owned(), record.offset));
    let apply = |batch: Vec<Arc<(String, i64)>>| {
        let (seen, before_batch) = (&seen, &before_batch);
        async move {
            before_batch().await;
            for item in batch {
                let (key, offset) = item.as_ref().clone();
                seen.lock().unwrap().entry(key).or_default().push(offset);
            }
            Ok(Vec::new())
        }
    };
    consumer.run(decode, records_only(apply), ignore_dead_letter, shutdown).await.unwrap();
    seen.into_inner().unwrap()
}

type Seen = BTreeMap<String, Vec<i64>>;

#[tokio::test]
async fn two_group_members_apply_batches_concurrently_and_keep_each_key_in_order() {
    let topic = testkit::topic(&testkit::kafka(), Some("tester")).await;
    let (applying, overlap, shutdown) = (AtomicUsize::new(0), Notify::new(), CancellationToken::new());
    let have_overlapped = AtomicBool::new(false);
    // Wait at most `OVERLAP_WAIT` for the other member to start a batch. A member does not poll Kafka while it waits
    // here. An unlimited wait would therefore stall the rebalance that gives the other member its partitions.
    let before_batch = async || {
        if applying.fetch_add(1, Relaxed) == 1 {
            have_overlapped.store(true, Relaxed);
            overlap.notify_one();
        } else {
            let _timed_out = tokio::time::timeout(OVERLAP_WAIT, overlap.notified()).await;
        }
        applying.fetch_sub(1, Relaxed);
    };
    let consuming = consume(&topic, ConsumeMode::Forever, before_batch, shutdown.clone());
    let group = Group::of(&topic);
    let stopping = async {
        let mut produced = 0;
        while !have_overlapped.load(Relaxed) {
            assert!(produced < MAX_ROUNDS * KEYS, "the members never applied batches concurrently");
            produce(&topic).await;
            produced += KEYS;
            group.wait_until_committed(produced, "both members of one consumer").await;
        }
        shutdown.cancel();
    };
    let (seen, ()) = tokio::join!(consuming, stopping);
    assert_eq!(seen.len() as i64, KEYS);
    for (key, offsets) in seen {
        // A rebalance can redeliver records, so ignore repeated offsets when checking the order.
        let mut first: Vec<i64> = Vec::new();
        for offset in offsets {
            if !first.contains(&offset) {
                first.push(offset);
            }
        }
        assert!(first.is_sorted(), "{key}: {first:?}");
    }
}

/// The consumer runs in `ConsumeMode::UntilIdle`, in which it stops at the end of its partitions.
#[tokio::test]
async fn consumer_configured_with_two_members_reads_all_records_before_it_stops() {
    let topic = testkit::topic(&testkit::kafka(), Some("tester")).await;
    produce(&topic).await;
    let seen = consume(&topic, ConsumeMode::UntilIdle, async || {}, CancellationToken::new()).await;
    assert_eq!(seen.values().map(Vec::len).sum::<usize>() as i64, KEYS);
}

#[tokio::test]
async fn members_are_found_with_both_group_protocols() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    for protocol in ["classic", "consumer"] {
        let name = format!("{topic}-{protocol}");
        let group = messaging::group::Group::new(&kafka, &name).unwrap();
        group.committed(std::slice::from_ref(&topic)).await.unwrap();
        assert!(!group.has_members(&name).await.unwrap());

        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", &kafka.brokers)
            .set("client.id", "mailer")
            .set("group.id", &name)
            .set("group.protocol", protocol)
            .create()
            .unwrap();
        consumer.subscribe(&[&topic]).unwrap();
        let member = testkit::until("the member", async || {
            drop(consumer.poll(Duration::ZERO));
            group.members(&name).await.unwrap().pop()
        })
        .await;

        assert!(member.starts_with("mailer"), "{member}");
        assert!(group.has_members(&name).await.unwrap());
    }
}

#[tokio::test]
async fn tracked_member_commits_past_a_trailing_transaction_marker() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let timeout = Duration::from_secs(30);
    let producer: FutureProducer = ClientConfig::new()
        .set("bootstrap.servers", &kafka.brokers)
        .set("transactional.id", &topic)
        .create()
        .unwrap();
    producer.init_transactions(timeout).unwrap();
    producer.begin_transaction().unwrap();
    producer.send(FutureRecord::to(&topic).key("key").payload("{}"), timeout).await.unwrap();
    producer.commit_transaction(timeout).unwrap();
    testkit::until("the marker", async || testkit::read(&topic).await.pop()).await;

    let consumer = Consumer::new(&kafka, &options(&topic), "tester", ConsumeMode::UntilIdle).unwrap();
    let decode = |_: &Received| Ok::<_, String>(());
    let apply = |_, _| std::future::ready(Ok(Progress::Applied(Vec::new())));
    consumer.run(decode, apply, ignore_dead_letter, CancellationToken::new()).await.unwrap();

    Group::of(&topic).wait_until_committed(2, "the offset after the marker").await;
}
