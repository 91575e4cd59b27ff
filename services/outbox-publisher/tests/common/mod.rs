//! The fixture and the scenarios that the test binaries share. Publishers run as real processes.

use std::os::unix::process::ExitStatusExt;

use messaging::KafkaOptions;
use nix::sys::signal::Signal;
use testkit::{History, Service, TestDatabase, history, run_to_end};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_outbox-publisher");

/// The publishers' batch size. It is small, so that each publisher runs many batches and contends with the other
/// publishers.
const BATCH: &str = "40";

/// The test fixture: one outbox and one Kafka topic, for which a test starts publishers.
pub(crate) struct Stage {
    pub(crate) database: TestDatabase,
    pub(crate) kafka: KafkaOptions,
    pub(crate) topic: String,
    /// The `delivery` setting of the publishers.
    pub(crate) delivery: &'static str,
    /// Whether the outbox is in CDC mode.
    pub(crate) cdc: bool,
}

impl Stage {
    /// Creates a `Stage` whose publishers use exactly-once delivery.
    pub(crate) async fn exactly_once(kafka: KafkaOptions) -> Self {
        // Give the outbox a unique name. The publishers' Kafka transactional ids contain that name. If two tests used
        // the same outbox name, their producers would fence each other.
        let source = format!("shop-{}", uuid::Uuid::new_v4().simple());
        testkit::progress_topic(&kafka, &source).await;
        let topic = testkit::topic(&kafka, None).await;
        let database = testkit::named_outbox(&source).await;
        Self { database, kafka, topic, delivery: "exactly-once", cdc: false }
    }

    /// Creates a `Stage` whose publishers poll and deliver at least once.
    pub(crate) async fn polling(kafka: KafkaOptions) -> Self {
        let topic = testkit::topic(&kafka, None).await;
        Self::with_topic(kafka, topic).await
    }

    /// Creates a `Stage` whose outbox is in CDC mode.
    pub(crate) async fn cdc(kafka: KafkaOptions) -> Self {
        Self::cdc_in(testkit::database(outbox::migrations("shop")).await, kafka).await
    }

    /// Creates a `Stage` whose outbox is in `database`, and switches that outbox to CDC mode.
    pub(crate) async fn cdc_in(database: TestDatabase, kafka: KafkaOptions) -> Self {
        testkit::stream(&database).await;
        let topic = testkit::topic(&kafka, None).await;
        Self { database, kafka, topic, delivery: "at-least-once", cdc: true }
    }

    pub(crate) async fn with_topic(kafka: KafkaOptions, topic: String) -> Self {
        let database = testkit::database(outbox::migrations("shop")).await;
        Self { database, kafka, topic, delivery: "at-least-once", cdc: false }
    }

    /// Inserts `rows` events, distributed round-robin over `aggregates` aggregates.
    pub(crate) async fn append(&self, rows: u32, aggregates: u32) {
        let insert = format!(
            "insert into outbox (aggregate_id, topic, payload)
             select 'order-' || n % {aggregates}, '{}', '{{}}' from generate_series(1, {rows}) n",
            self.topic
        );
        self.database.client().await.batch_execute(&insert).await.unwrap();
    }

    pub(crate) async fn number(&self, query: &str) -> i64 {
        self.database.number(query).await
    }

    pub(crate) async fn pending(&self) -> i64 {
        pending_rows(&self.database.client().await).await
    }

    pub(crate) async fn until_published(&self) {
        let client = self.database.client().await;
        let is_drained = async || (pending_rows(&client).await == 0).then_some(());
        testkit::until("all rows to be published", is_drained).await;
    }

    /// An active slot is not enough, because a publisher first sweeps the table, and would find the test's rows there.
    pub(crate) async fn until_streaming(&self) {
        let streaming = "select count(*) from pg_replication_slots, outbox_stream
                          where database = current_database() and active and swept_lsn is not null";
        let is_streaming = async || (self.number(streaming).await == 1).then_some(());
        testkit::until("an active replication slot and the first sweep", is_streaming).await;
    }

    /// Starts a publisher with the additional settings `more`.
    pub(crate) fn publisher(&self, more: &[(&str, &str)]) -> Service {
        Service::start(PROGRAM, &["--batch-size", BATCH], &self.settings(more))
    }

    /// Runs a publisher until no rows are pending.
    pub(crate) async fn drain(&self) {
        self.drain_with(&[]).await;
    }

    /// Runs a publisher with the additional settings `more` until no rows are pending.
    pub(crate) async fn drain_with(&self, more: &[(&str, &str)]) {
        let run = run_to_end(PROGRAM, &["--exit-when-drained"], &self.settings(more)).await;
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    }

    /// Runs `doctor` and returns what it printed: as `Ok` if it found no problem, and as `Err` otherwise.
    #[allow(dead_code, reason = "not every test binary uses it")]
    pub(crate) async fn doctor(&self, more: &[(&str, &str)]) -> Result<String, String> {
        let run = run_to_end(PROGRAM, &["doctor"], &self.settings(more)).await;
        let report = String::from_utf8(run.stdout).unwrap();
        if run.status.success() { Ok(report) } else { Err(report) }
    }

    /// Starts a publisher, waits until its `/readyz` response contains the text `cause`, and returns the publisher.
    #[allow(dead_code, reason = "not every test binary uses it")]
    pub(crate) async fn publisher_that_reports(&self, cause: &str, more: &[(&str, &str)]) -> Service {
        let admin = testkit::free_address();
        let publisher = self.publisher(&[more, &[("BREW__ADMIN__ADDRESS", &admin)]].concat());
        let named =
            async || testkit::http_get(&admin, "/readyz").await.filter(|answer| answer.contains(cause));
        testkit::until(cause, named).await;
        publisher
    }

    pub(crate) fn settings<'a>(&'a self, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let mut settings = vec![
            ("BREW__SOURCES__SHOP__URL", self.database.url.as_str()),
            ("BREW__KAFKA__BROKERS", self.kafka.brokers.as_str()),
            ("BREW__UPKEEP__ENABLED", "false"),
            ("BREW__SOURCES__SHOP__DELIVERY", self.delivery),
        ];
        settings.extend(more);
        settings
    }

    /// Waits until every row is published, terminates `publishers`, and asserts that every event is in the topic, in
    /// order per aggregate.
    pub(crate) async fn finish(&self, publishers: impl IntoIterator<Item = Service>) -> History {
        self.until_published().await;
        for publisher in publishers {
            terminate(publisher).await;
        }
        self.assert_delivered().await
    }

    /// Asserts that every row is marked as published and that its event is in the topic, in order per aggregate. These
    /// assertions must hold after any injected fault.
    pub(crate) async fn assert_delivered(&self) -> History {
        let records =
            messaging::reader::read_all(&self.kafka, &self.topic, std::time::Duration::from_secs(60))
                .await
                .unwrap();
        let history = history(&records);
        let ids =
            "select coalesce(array_agg(id order by id), '{}') from outbox where published_at is not null";
        let ids: Vec<i64> = self.database.client().await.query_one(ids, &[]).await.unwrap().get(0);
        assert_eq!(
            history.ids.iter().copied().collect::<Vec<_>>(),
            ids,
            "the ids in the topic must equal the marked ids"
        );
        assert_eq!(history.out_of_order(), [""; 0]);
        assert_eq!(self.pending().await, 0);
        assert_eq!(self.number("select count(*) from outbox where parked_at is not null").await, 0);
        history
    }
}

/// Counts the pending rows. A caller that polls in a loop must reuse `client`. Opening a connection for each poll takes
/// so much CPU that the Kafka broker slows down, and sends in other tests time out.
pub(crate) async fn pending_rows(client: &tokio_postgres::Client) -> i64 {
    client.query_one("select count(*) from outbox where published_at is null", &[]).await.unwrap().get(0)
}

/// Sends SIGTERM, as Kubernetes does, and asserts that the process exits successfully.
pub(crate) async fn terminate(service: Service) {
    service.signal(Signal::SIGTERM);
    let status = service.ended().await;
    assert!(status.success(), "{status}");
}

/// The fail points at which a test can crash the publisher during a batch, named as in the `FAILPOINTS` environment
/// variable. Each is paired with whether a crash at that point causes duplicate records.
pub(crate) const CRASH_POINTS: [(&str, Repeats); 6] = [
    ("relay-claimed", Repeats::None),
    ("producer-enqueued", Repeats::Any),
    ("producer-all-enqueued", Repeats::Any),
    ("producer-acked", Repeats::Any),
    ("relay-all-acked", Repeats::Some),
    ("relay-committed", Repeats::None),
];

/// Whether a test expects duplicate records in the topic: none, any number including zero, or at least one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeats {
    None,
    Any,
    Some,
}

/// Runs `replicas` publishers while inserting events. One publisher crashes at the fail point named `point`, after it
/// has passed that point `passes_before` times. Asserts that every event is delivered, and that the number of
/// duplicates matches `expected`.
pub(crate) async fn crash_at(
    stage: &Stage,
    (point, passes_before): (&str, u32),
    replicas: usize,
    expected: Repeats,
) {
    let (delivery, cdc) = (stage.delivery, stage.cdc);
    let case = format!("{point} after {passes_before}, {replicas} replica(s), {delivery}, cdc: {cdc}");
    let points = format!("{point}={passes_before}*off->return");
    // By default, a polling replica can stay idle while another replica publishes. An idle replica would never reach
    // its fail point. Setting `max_shards` below 64 keeps the replica active. The limit of 63 changes nothing else,
    // because the small batch size already limits each batch to fewer shards.
    let settings = [("FAILPOINTS", points.as_str()), ("BREW__RELAY__MAX_SHARDS", "63")];
    let victim = tokio::spawn(stage.publisher(&settings).ended());
    if delivery == "exactly-once" || cdc {
        // `victim` is the publisher that will crash. Wait until it holds a lock that gives it work: the CDC leader
        // lock, or with exactly-once delivery the lock on one lane (a quarter of the shards). Otherwise the other
        // publishers could take all the work, and this publisher would never reach its fail point.
        stage.append(400, 50).await;
        let locks = "select count(*) from pg_locks where locktype = 'advisory'
                        and database = (select oid from pg_database where datname = current_database())";
        let has_lock = async || (stage.number(locks).await > 0 || victim.is_finished()).then_some(());
        testkit::until("the victim to lock a lane or become the CDC leader", has_lock).await;
    }
    let others: Vec<_> = (1..replicas).map(|_| stage.publisher(&[])).collect();
    let client = stage.database.client().await;
    let has_crashed = async || {
        if pending_rows(&client).await < 400 {
            stage.append(400, 50).await;
        }
        victim.is_finished().then_some(())
    };
    testkit::until(&format!("the crash at {case}"), has_crashed).await;
    assert_eq!(victim.await.unwrap().signal(), Some(Signal::SIGABRT as i32), "{case}");
    stage.drain().await;
    for other in others {
        terminate(other).await;
    }
    let repeats = stage.assert_delivered().await.repeats;
    match expected {
        Repeats::None => assert_eq!(repeats, 0, "{case}"),
        Repeats::Some => assert!(repeats > 0, "{case}"),
        Repeats::Any => {}
    }
}

/// Switches between CDC and polling `times` times while events are inserted. Returns the number of events and the
/// number of duplicates.
pub(crate) async fn switch_modes(stage: Stage, times: u32) -> (usize, usize) {
    let publishers = [stage.publisher(&[]), stage.publisher(&[])];
    let mut control = stage.database.client().await;
    for round in 1..=times {
        let mode = if round % 2 == 1 { outbox::cdc::Mode::Cdc } else { outbox::cdc::Mode::Polling };
        testkit::set_mode(&mut control, mode).await;
        let streamed = i64::from(mode == outbox::cdc::Mode::Cdc) * 64;
        let shards = "select count(*) from outbox_shard where streamed";
        let switched = async || {
            // Keep inserting events until the switch is complete.
            stage.append(100, 20).await;
            (stage.number(shards).await == streamed).then_some(())
        };
        testkit::until("the switch", switched).await;
        stage.append(100, 20).await;
        let last = stage.number("select max(id) from outbox").await;
        let published = format!("select count(*) from outbox where published_at is null and id <= {last}");
        let done = async || (stage.number(&published).await == 0).then_some(());
        testkit::until("all rows to be published after the switch", done).await;
    }
    let history = stage.finish(publishers).await;
    (history.ids.len(), history.repeats)
}
