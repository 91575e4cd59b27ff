//! The order and the expiry of dead letters. The tests play a consumer with its own Kafka client, which holds no key.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use events::header;
use messaging::{Headers, KafkaOptions, Received, Record, admin};
use testkit::{TestDatabase, run_to_end, until};

use crate::{
    brewctl::{brewctl, listed},
    console::Console,
    shop::BREW,
};

/// Most of the hour for which a test's topic retains its records.
const NEARLY_EXPIRED: Duration = Duration::from_mins(50);
const THREE_WEEKS: Duration = Duration::from_hours(21 * 24);

struct Consumer {
    database: TestDatabase,
    kafka: KafkaOptions,
    name: String,
    topic: String,
    dead_letter_topic: String,
}

impl Consumer {
    /// The topic gets one record for each character of `keys`, which is that record's key.
    async fn new(keys: &str) -> Self {
        let database = testkit::database(inbox::migrations()).await;
        let name = database.name().to_owned();
        database.execute(&format!("select inbox_accept('{name}', 'first')")).await;

        let mut kafka = testkit::kafka();
        kafka.partitions = 1;
        let topic = testkit::topic(&kafka, Some(&name)).await;
        for key in keys.as_bytes().chunks(1) {
            let record = Record::new(&topic, key, b"{}", Headers::default());
            testkit::send(&kafka, vec![record]).await;
        }

        let dead_letter_topic = events::topic::dead_letter(&topic, &name);
        Self { database, kafka, name, topic, dead_letter_topic }
    }

    /// Writes the dead letter of the record at `offset`, as if that had happened at `time`.
    async fn reject(&self, key: &str, offset: i64, time: SystemTime) {
        let timestamp_ms = Some(time.duration_since(UNIX_EPOCH).unwrap().as_millis() as i64);
        self.write(key, offset, time, timestamp_ms).await;
    }

    async fn write(&self, key: &str, offset: i64, failed_at: SystemTime, timestamp_ms: Option<i64>) {
        let headers = Headers::default()
            .with(header::EVENT_ID, format!("{key}{offset}"))
            .with(header::DEAD_REASON, "a constraint refused it")
            .with(header::DEAD_AT, humantime::format_rfc3339(failed_at).to_string())
            .with(header::DEAD_ORIGIN, format!("{}/0/{offset}", self.topic))
            .with(header::DEAD_CONSUMER, &self.name);
        let record = Record::new(&self.dead_letter_topic, key.as_bytes(), b"{}", headers);
        testkit::send(&self.kafka, vec![Record { timestamp_ms, ..record }]).await;
    }

    async fn expire_before(&self, offset: i64) {
        admin::delete_records(&self.kafka, &self.dead_letter_topic, 0, offset).await.unwrap();
    }

    async fn until_dead_letters(&self, count: usize) -> Vec<Received> {
        let read = async || {
            let letters = testkit::read(&self.dead_letter_topic).await;
            (letters.len() >= count).then_some(letters)
        };
        until("the console's copies", read).await
    }

    async fn run(&self, arguments: &str) -> Result<String, String> {
        brewctl(&self.database, arguments).await
    }

    /// Runs `brewctl` with `arguments`, and then the `subcommand` that it offers, in a shell.
    async fn follow_offer(&self, arguments: &str, subcommand: &str) {
        let servers =
            [("DATABASE_URL", self.database.url.as_str()), ("KAFKA_BROKERS", self.kafka.brokers.as_str())];
        let run = run_to_end(BREW, &Vec::from_iter(arguments.split(' ')), &servers).await;
        let notes = String::from_utf8(run.stderr).unwrap();
        let mut offers = notes.lines().filter_map(|line| Some(line.split_once("run: brewctl ")?.1));
        let offer = offers.find(|offer| offer.starts_with(subcommand)).unwrap_or_else(|| panic!("{notes}"));

        let command = format!("'{BREW}' {offer}");
        let run = run_to_end("sh", &["-c", &command], &servers).await;
        assert!(run.status.success(), "{offer}: {run:?}");
    }

    async fn has_gap(&self) -> bool {
        let (Ok(report) | Err(report)) = self.run("status --json").await;
        assert!(report.contains(&self.name), "{report}");
        report.contains("consumer-gap")
    }

    async fn start_console(&self) -> Console {
        Console::start(&self.database.url, &self.kafka.brokers, &[]).await
    }
}

#[tokio::test]
async fn redrive_after_a_newer_event_of_the_key_needs_a_flag() {
    let consumer = Consumer::new("aaabcc").await;
    for (key, offset) in [("a", 1), ("b", 3), ("c", 4), ("c", 5)] {
        consumer.reject(key, offset, SystemTime::now()).await;
    }

    let refusal = consumer.run("dlq redrive --all").await.unwrap_err();
    assert!(refusal.contains("key a has a newer record") && refusal.contains("--out-of-order"), "{refusal}");
    assert_eq!(testkit::read(&consumer.topic).await.len(), 6);

    let console = consumer.start_console().await;
    let form = format!("action=redrive&dead-letter=0:0+{}", consumer.dead_letter_topic);
    let request =
        console.post("/actions/confirm").header("content-type", "application/x-www-form-urlencoded");
    let page = request.body(form).send().await.unwrap().text().await.unwrap();
    assert!(page.contains("--out-of-order"), "{page}");

    // No newer event of these keys has been applied.
    consumer.run(&format!("dlq redrive --topic {} 0:1 0:2", consumer.dead_letter_topic)).await.unwrap();
    consumer.run("dlq redrive --key c").await.unwrap();

    consumer.follow_offer("dlq list", "dlq redrive").await;
    assert_eq!(testkit::read(&consumer.topic).await.len(), 10);
}

/// The dead letter topic keeps its one partition.
#[tokio::test]
async fn redrive_after_a_newer_event_in_the_keys_next_partition_needs_a_flag() {
    let consumer = Consumer::new("a").await;
    let now = humantime::format_rfc3339(SystemTime::now()).to_string();
    let headers = Headers::default()
        .with(header::CREATED_AT, &now)
        .with(header::DEAD_REASON, "a constraint refused it")
        .with(header::DEAD_AT, &now)
        .with(header::DEAD_ORIGIN, format!("{}/0/0", consumer.topic))
        .with(header::DEAD_CONSUMER, &consumer.name);
    let letter = Record::new(&consumer.dead_letter_topic, b"a", b"{}", headers);

    admin::add_partitions(&consumer.kafka, &consumer.topic, 2).await.unwrap();
    let moved = Record::new(&consumer.topic, b"a", b"{}", Headers::default().with(header::AFTER, ";2;0:1"));
    testkit::send(&consumer.kafka, vec![letter, Record { partition: Some(1), ..moved }]).await;

    let refusal = consumer.run("dlq redrive --all").await.unwrap_err();
    assert!(refusal.contains(&format!("a newer record at {}/1/0", consumer.topic)), "{refusal}");
}

#[tokio::test]
async fn redrive_into_a_recreated_topic_that_has_the_key_needs_a_flag() {
    let consumer = Consumer::new("a").await;
    consumer.reject("a", 900, SystemTime::now()).await;
    consumer.reject("b", 901, SystemTime::now()).await;

    assert!(consumer.run("dlq redrive --key a").await.unwrap_err().contains("--out-of-order"));
    consumer.run("dlq redrive --key b").await.unwrap();
}

#[tokio::test]
async fn hold_can_be_released_once_another_replica_has_applied_its_event() {
    let consumer = Consumer::new("a").await;
    let Consumer { database, name, topic, .. } = &consumer;
    consumer.reject("a", 0, SystemTime::now()).await;
    database.execute(&format!("insert into dead_letter_waits values ('{name}', '{topic}', 'a', 0, 0)")).await;
    consumer.run("dlq redrive --all").await.unwrap();
    consumer.run("dlq release --key a --why early").await.unwrap_err();

    database.execute(&format!("select inbox_accept('{name}', 'a0')")).await;
    consumer.run("dlq release --key a --why applied").await.unwrap();
    assert_eq!(database.number("select count(*) from dead_letter_waits").await, 0);
}

#[tokio::test]
async fn redrive_of_an_event_that_may_be_pruned_needs_a_flag() {
    let consumer = Consumer::new("a").await;
    // The record's own timestamp is recent, as that of a renewed dead letter is.
    consumer.write("a", 0, SystemTime::now() - THREE_WEEKS, None).await;

    let refusal = consumer.run("dlq redrive --all").await.unwrap_err();
    assert!(refusal.contains("--even-if-pruned"), "{refusal}");
    assert_eq!(testkit::read(&consumer.topic).await.len(), 1);

    consumer.follow_offer("dlq list", "dlq redrive").await;
    assert_eq!(testkit::read(&consumer.topic).await.len(), 2);
}

#[tokio::test]
async fn dead_letter_that_expires_unresolved_is_a_gap_until_it_is_accepted() {
    let consumer = Consumer::new("ab").await;
    // The consumer has crashed once, so the first record has two dead letters.
    for (key, offset) in [("a", 0), ("a", 0), ("b", 1)] {
        consumer.reject(key, offset, SystemTime::now()).await;
    }
    consumer.run("dlq discard --key a --why test").await.unwrap();
    consumer.expire_before(2).await;
    assert!(!consumer.has_gap().await);

    consumer.expire_before(3).await;
    assert!(consumer.has_gap().await);
    let console = consumer.start_console().await;
    let gauge = format!("brew_consumer_gaps{{group=\"{}\"}} 1", consumer.name);
    until("the alert's metric", async || console.page("/metrics").await.contains(&gauge).then_some(())).await;
    assert!(console.page("/failures").await.contains("Accept gap"));

    consumer.follow_offer("inbox status", "inbox accept-gap").await;
    assert!(!consumer.has_gap().await);
    assert_eq!(listed(&consumer.database, "audit", "action").await, ["accept-gap", "discard"]);
}

#[tokio::test]
async fn console_writes_only_unresolved_dead_letters_again_before_they_expire() {
    let consumer = Consumer::new("abc").await;
    consumer.reject("a", 0, SystemTime::now() - NEARLY_EXPIRED).await;
    consumer.reject("b", 1, SystemTime::now() - NEARLY_EXPIRED).await;
    consumer.reject("c", 2, SystemTime::now()).await;
    consumer.run("dlq discard --key b --why test").await.unwrap();

    let _console = consumer.start_console().await;
    let letters = consumer.until_dead_letters(4).await;
    assert_eq!(letters[3..], [Received { offset: 3, ..letters[0].clone() }]);

    let decisions = "select count(*) from dead_letter_decisions";
    until("the mark", async || (consumer.database.number(decisions).await == 2).then_some(())).await;
    consumer.expire_before(2).await;
    assert_eq!(listed(&consumer.database, "dlq list", "key").await, ["a", "c"]);
    assert!(!consumer.has_gap().await);
}

/// The console has read the dead letter before the discard, and writes its copy afterwards.
#[tokio::test]
async fn late_copy_of_a_discarded_dead_letter_stays_resolved() {
    let consumer = Consumer::new("a").await;
    let failed_at = SystemTime::now() - NEARLY_EXPIRED;
    consumer.reject("a", 0, failed_at).await;
    consumer.run("dlq discard --all --why test").await.unwrap();
    consumer.reject("a", 0, failed_at).await;
    assert_eq!(listed(&consumer.database, "dlq list", "key").await, [""; 0]);

    let _console = consumer.start_console().await;
    let decisions = "select count(*) from dead_letter_decisions";
    until("the mark", async || (consumer.database.number(decisions).await == 2).then_some(())).await;
    consumer.expire_before(1).await;
    assert_eq!(listed(&consumer.database, "dlq list", "key").await, [""; 0]);
}
