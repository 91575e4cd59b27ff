//! An outbox, a topic, and publishers as processes between them.

use std::os::unix::process::ExitStatusExt;

use messaging::KafkaOptions;
use nix::sys::signal::Signal;
use testkit::{History, Service, TestDatabase, history, run_to_end};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_outbox-publisher");

/// Small, so that a publisher makes many claims and meets the others.
const BATCH: &str = "40";

pub(crate) struct Stage {
    pub(crate) database: TestDatabase,
    pub(crate) kafka: KafkaOptions,
    pub(crate) topic: String,
    /// Of its source.
    pub(crate) delivery: &'static str,
    /// Published from the log.
    pub(crate) cdc: bool,
}

impl Stage {
    /// Whose publishers deliver exactly once.
    pub(crate) async fn exactly_once(kafka: KafkaOptions) -> Self {
        // Its name is that of the lanes' transactional ids, so no other test's.
        let source = format!("shop-{}", uuid::Uuid::new_v4().simple());
        testkit::progress_topic(&kafka, &source).await;
        let topic = testkit::topic(&kafka, None).await;
        let database = testkit::database(outbox::migrations(&source)).await;
        Self { database, kafka, topic, delivery: "exactly-once", cdc: false }
    }

    pub(crate) async fn on(kafka: KafkaOptions) -> Self {
        let topic = testkit::topic(&kafka, None).await;
        Self::with_topic(kafka, topic).await
    }

    /// Whose publishers read the log.
    pub(crate) async fn cdc(kafka: KafkaOptions) -> Self {
        Self::cdc_in(testkit::database(outbox::migrations("shop")).await, kafka).await
    }

    /// The same, in a database that is given.
    pub(crate) async fn cdc_in(database: TestDatabase, kafka: KafkaOptions) -> Self {
        testkit::stream(&database).await;
        let topic = testkit::topic(&kafka, None).await;
        Self { database, kafka, topic, delivery: "at-least-once", cdc: true }
    }

    pub(crate) async fn with_topic(kafka: KafkaOptions, topic: String) -> Self {
        let database = testkit::database(outbox::migrations("shop")).await;
        Self { database, kafka, topic, delivery: "at-least-once", cdc: false }
    }

    /// `rows` events more, in turn of each of `aggregates`.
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
        self.number("select count(*) from outbox where published_at is null").await
    }

    pub(crate) async fn until_published(&self) {
        testkit::until("all to be published", async || (self.pending().await == 0).then_some(())).await;
    }

    /// A publisher, with `more` settings.
    pub(crate) fn publisher(&self, more: &[(&str, &str)]) -> Service {
        Service::start(PROGRAM, &["--batch-size", BATCH], &self.settings(more))
    }

    /// A publisher that ends when nothing is pending.
    pub(crate) async fn drain(&self) {
        self.drain_with(&[]).await;
    }

    /// The same, with `more` settings.
    pub(crate) async fn drain_with(&self, more: &[(&str, &str)]) {
        let run = run_to_end(PROGRAM, &["--exit-when-drained"], &self.settings(more)).await;
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    }

    /// The report of `doctor`, which is an error if it has found a problem.
    #[allow(dead_code, reason = "not every test binary uses it")]
    pub(crate) async fn doctor(&self, more: &[(&str, &str)]) -> Result<String, String> {
        let run = run_to_end(PROGRAM, &["doctor"], &self.settings(more)).await;
        let report = String::from_utf8(run.stdout).unwrap();
        if run.status.success() { Ok(report) } else { Err(report) }
    }

    /// Starts a publisher, and returns it once `/readyz` names `cause`.
    #[allow(dead_code, reason = "not every test binary uses it")]
    pub(crate) async fn publisher_that_reports(&self, cause: &str, more: &[(&str, &str)]) -> Service {
        let admin = testkit::free_address();
        let publisher = self.publisher(&[more, &[("BREW__ADMIN__ADDRESS", &admin)]].concat());
        let named = async || testkit::asked(&admin, "/readyz").await.filter(|answer| answer.contains(cause));
        testkit::until(cause, named).await;
        publisher
    }

    fn settings<'a>(&'a self, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let mut settings = vec![
            ("BREW__SOURCES__SHOP__URL", self.database.url.as_str()),
            ("BREW__KAFKA__BROKERS", self.kafka.brokers.as_str()),
            ("BREW__UPKEEP__ENABLED", "false"),
            ("BREW__SOURCES__SHOP__DELIVERY", self.delivery),
        ];
        settings.extend(more);
        settings
    }

    /// Waits until all is published, and ends `publishers`; then all must be [sound](Self::sound).
    pub(crate) async fn settled(&self, publishers: impl IntoIterator<Item = Service>) -> History {
        self.until_published().await;
        for publisher in publishers {
            end(publisher).await;
        }
        self.sound().await
    }

    /// What must hold after any fault: each row is marked, and its event in the topic, in the order of its aggregate.
    pub(crate) async fn sound(&self) -> History {
        let records =
            messaging::read_all(&self.kafka, &self.topic, std::time::Duration::from_secs(60)).await.unwrap();
        let history = history(&records);
        let ids =
            "select coalesce(array_agg(id order by id), '{}') from outbox where published_at is not null";
        let ids: Vec<i64> = self.database.client().await.query_one(ids, &[]).await.unwrap().get(0);
        assert_eq!(history.ids.iter().copied().collect::<Vec<_>>(), ids, "marked, and in the topic");
        assert_eq!(history.out_of_order(), [""; 0]);
        assert_eq!(self.pending().await, 0);
        assert_eq!(self.number("select count(*) from outbox where parked_at is not null").await, 0);
        history
    }
}

/// Ends it as Kubernetes does; it must drain and say so.
pub(crate) async fn end(service: Service) {
    service.signal(Signal::SIGTERM);
    let status = service.ended().await;
    assert!(status.success(), "{status}");
}

/// What a publisher can die of, and how often what it had sent is repeated then.
pub(crate) const POINTS: [(&str, Repeats); 6] = [
    ("relay-claimed", Repeats::None),
    ("producer-enqueued", Repeats::Any),
    ("producer-all-enqueued", Repeats::Any),
    ("producer-acked", Repeats::Any),
    ("relay-all-acked", Repeats::Some),
    ("relay-committed", Repeats::None),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeats {
    None,
    Any,
    Some,
}

/// One of `replicas` publishers dies when it has passed `point` so many times before, while events come all the time.
pub(crate) async fn crash_at(
    stage: &Stage,
    (point, passes_before): (&str, u32),
    replicas: usize,
    expected: Repeats,
) {
    let (delivery, cdc) = (stage.delivery, stage.cdc);
    let what = format!("{point} after {passes_before}, {replicas} replica(s), {delivery}, cdc: {cdc}");
    let points = format!("{point}={passes_before}*off->return");
    let victim = tokio::spawn(stage.publisher(&[("FAILPOINTS", &points)]).ended());
    if delivery == "exactly-once" || cdc {
        // It has a lane, or the log, before the others have them all.
        stage.append(400, 50).await;
        let lanes = "select count(*) from pg_locks where locktype = 'advisory'
                        and database = (select oid from pg_database where datname = current_database())";
        let kept = async || (stage.number(lanes).await > 0 || victim.is_finished()).then_some(());
        testkit::until("the victim to keep a lane, or the log", kept).await;
    }
    let others: Vec<_> = (1..replicas).map(|_| stage.publisher(&[])).collect();
    while !victim.is_finished() {
        if stage.pending().await < 400 {
            stage.append(400, 50).await;
        }
        tokio::task::yield_now().await;
    }
    assert_eq!(victim.await.unwrap().signal(), Some(Signal::SIGABRT as i32), "{what}");
    stage.drain().await;
    for other in others {
        end(other).await;
    }
    let repeats = stage.sound().await.repeats;
    match expected {
        Repeats::None => assert_eq!(repeats, 0, "{what}"),
        Repeats::Some => assert!(repeats > 0, "{what}"),
        Repeats::Any => {}
    }
}

/// While events come all the time, the outbox is published now one way, now the other, `times` times. Returns how many
/// events there were, and how many repeats.
pub(crate) async fn switch(stage: Stage, times: u32) -> (usize, usize) {
    let publishers = [stage.publisher(&[]), stage.publisher(&[])];
    let mut control = stage.database.client().await;
    for round in 1..=times {
        let mode = if round % 2 == 1 { outbox::Mode::Cdc } else { outbox::Mode::Polling };
        testkit::set_mode(&mut control, mode).await;
        let streamed = i64::from(mode == outbox::Mode::Cdc) * 64;
        let shards = "select count(*) from outbox_shard where streamed";
        let switched = async || {
            // As long as it takes, and beyond.
            stage.append(100, 20).await;
            (stage.number(shards).await == streamed).then_some(())
        };
        testkit::until("the switch", switched).await;
        stage.append(100, 20).await;
        let last = stage.number("select max(id) from outbox").await;
        let published = format!("select count(*) from outbox where published_at is null and id <= {last}");
        let done = async || (stage.number(&published).await == 0).then_some(());
        testkit::until("all to be published after the switch", done).await;
    }
    let history = stage.settled(publishers).await;
    (history.ids.len(), history.repeats)
}
