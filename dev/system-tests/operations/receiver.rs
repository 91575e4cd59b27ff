//! Tests that `inbox-receiver` delivers events to an HTTP handler. `make test-receiver` covers crashes and outages.

use std::sync::{
    Arc,
    atomic::{AtomicU16, Ordering::Relaxed},
};

use events::header;
use messaging::{Headers, KafkaOptions, Record, admin, group::Group};
use nix::sys::signal::Signal;
use testkit::{
    Behaviour, Handler, MARKER, Observer, PostedEvent, Server, Service, TRACEPARENT, TestDatabase,
    free_address, http_get, run_to_end, until,
};

use crate::{
    brewctl::{brewctl, listed},
    shop::{BREW, program},
};

pub(crate) const RECEIVER: &str = "inbox-receiver";

/// An application that receives events: a database with an inbox, a handler, and a topic with one partition.
///
/// An event is written as `key=body`, for example `a=1`. That text is also its id, so sending it again is a duplicate.
pub(crate) struct Application {
    pub(crate) database: TestDatabase,
    pub(crate) kafka: KafkaOptions,
    pub(crate) topic: String,
    /// The consumer's name in the inbox, and its Kafka consumer group.
    pub(crate) consumer: String,
    pub(crate) handler: Handler,
    /// The address at which the receiver serves `/readyz` and `/metrics`.
    pub(crate) admin: String,
}

impl Application {
    /// Starts the handler, but no receiver.
    pub(crate) async fn new() -> Self {
        Self::on(testkit::database(inbox::migrations()).await).await
    }

    async fn on(database: TestDatabase) -> Self {
        let consumer = database.name().to_owned();
        let mut kafka = testkit::kafka();
        kafka.partitions = 1;
        let topic = testkit::topic(&kafka, Some(&consumer)).await;
        let handler = Handler::start(&database.url, &consumer).await;
        Self { database, kafka, topic, consumer, handler, admin: free_address() }
    }

    /// The environment variables for any command of the receiver.
    pub(crate) fn settings(&self) -> Vec<(&str, &str)> {
        vec![
            ("DATABASE_URL", self.database.url.as_str()),
            ("KAFKA_BROKERS", self.kafka.brokers.as_str()),
            ("BREW__CONSUMER", self.consumer.as_str()),
            ("BREW__TOPICS", self.topic.as_str()),
            ("BREW__HANDLER__URL", self.handler.url.as_str()),
            ("BREW__ADMIN__ADDRESS", self.admin.as_str()),
        ]
    }

    /// Starts a receiver. `overrides` take precedence over [`Self::settings`].
    pub(crate) fn start_receiver(&self, overrides: &[(&str, &str)]) -> Service {
        Service::start(&program(RECEIVER), &[], &[self.settings().as_slice(), overrides].concat())
    }

    /// Appends `events` to the topic, in order.
    pub(crate) async fn send(&self, events: &[&str]) {
        let records = events.iter().map(|event| {
            let (key, body) = event.split_once('=').unwrap();
            let headers = Headers::default().with(header::EVENT_ID, event);
            Record::new(&self.topic, key.as_bytes(), body.as_bytes(), headers)
        });
        testkit::send(&self.kafka, records.collect()).await;
    }

    /// Returns the applied events, sorted by key. Each key's events are in the order in which they were applied.
    pub(crate) async fn applied(&self) -> Vec<String> {
        by_key(self.handler.effects().await)
    }

    /// Returns the event of every request, in the same order as [`Self::applied`].
    pub(crate) fn posted(&self) -> Vec<String> {
        by_key(self.handler.requests())
    }

    /// Removes an applied event's id and effect, as a restore would.
    pub(crate) async fn lose(&self, event: &str) {
        let delete = format!(
            "delete from processed_outbox_ids where event_id = inbox_event_uuid('{event}');
             delete from effects where key || '=' || body = '{event}'"
        );
        self.database.execute(&delete).await;
    }

    /// The offset that the receiver has stored in the application's database.
    pub(crate) async fn stored_offset(&self) -> i64 {
        self.database.number("select coalesce(max(next_offset), 0) from inbox_offsets").await
    }

    /// The consumer group's offset in Kafka.
    pub(crate) async fn committed_offset(&self) -> i64 {
        let group = Group::new(&self.kafka, &self.consumer).unwrap();
        let topics = std::slice::from_ref(&self.topic);
        let committed = until("the group's coordinator", async || group.committed(topics).await.ok()).await;
        committed.offsets.get(&self.topic, 0)
    }

    /// Waits until both the stored and the committed offset have reached `offset`.
    pub(crate) async fn until_offset(&self, offset: i64) {
        until("the stored offset", async || (self.stored_offset().await >= offset).then_some(())).await;
        until("the committed offset", async || (self.committed_offset().await >= offset).then_some(())).await;
    }

    /// Waits until the offsets have reached `offset`, and no event waits.
    pub(crate) async fn until_settled(&self, offset: i64) {
        self.until_offset(offset).await;
        let waiting = async || self.database.number("select count(*) from inbox_waiting").await;
        until("the waiting events", async || (waiting().await == 0).then_some(())).await;
    }

    /// Makes the requests for `event` wait until the result is dropped, so that the offset cannot pass it.
    async fn block(&self, event: &str) -> tokio_postgres::Client {
        let client = self.database.client().await;
        client
            .batch_execute(&format!("begin; select inbox_accept('{}', '{event}')", self.consumer))
            .await
            .unwrap();
        client
    }

    /// Makes the handler answer `status` to the event with this body, and apply all others.
    pub(crate) fn answer(&self, body: &'static str, status: u16) {
        self.handler.set_behaviour(move |event| {
            if event.body == body { Behaviour::Answer(status) } else { Behaviour::Apply }
        });
    }
}

fn by_key(mut events: Vec<PostedEvent>) -> Vec<String> {
    events.sort_by_key(|event| event.key.clone());
    events.iter().map(|event| format!("{}={}", event.key, event.body)).collect()
}

#[tokio::test]
async fn each_event_is_posted_once_and_in_key_order_despite_a_duplicate_record() {
    let app = Application::new().await;
    app.send(&["a=1", "b=2", "a=3", "a=1", "b=4", "a=5"]).await;
    let _receiver = app.start_receiver(&[]);

    app.until_offset(6).await;
    assert_eq!(app.applied().await, ["a=1", "a=3", "a=5", "b=2", "b=4"]);
    assert_eq!(app.posted(), app.applied().await);

    let run = async |command: &str| run_to_end(&program(RECEIVER), &[command], &app.settings()).await;
    until("the healthcheck", async || run("healthcheck").await.status.success().then_some(())).await;
    let doctor = run("doctor").await;
    assert!(doctor.status.success(), "{doctor:?}");
}

#[tokio::test]
async fn rejected_event_becomes_a_dead_letter_and_holds_its_key_until_a_redrive() {
    let app = Application::new().await;
    app.answer("1", 422);
    app.send(&["a=1", "a=2", "b=3"]).await;
    let _receiver = app.start_receiver(&[]);

    app.until_offset(3).await;
    assert_eq!(app.posted(), ["a=1", "b=3"]);
    assert_eq!(app.applied().await, ["b=3"]);
    let reasons = listed(&app.database, "dlq list", "why").await;
    assert!(reasons.len() == 1 && reasons[0].contains("422"), "{reasons:?}");

    app.handler.set_behaviour(|_| Behaviour::Apply);
    brewctl(&app.database, "dlq redrive --all").await.unwrap();
    app.until_settled(4).await;
    assert_eq!(app.applied().await, ["a=1", "a=2", "b=3"]);
}

#[tokio::test]
async fn dlq_release_unblocks_a_key_only_after_its_dead_letter_has_expired() {
    let app = Application::new().await;
    app.answer("1", 422);
    app.send(&["a=1", "b=2"]).await;
    let _receiver = app.start_receiver(&[]);
    app.until_offset(2).await;

    let release = "dlq release --key a --why expired";
    let refusal = brewctl(&app.database, release).await.unwrap_err();
    assert!(refusal.contains("no expired dead letter"), "{refusal}");

    let dead_letters = events::topic::dead_letter(&app.topic, &app.consumer);
    admin::delete_records(&app.kafka, &dead_letters, 0, 1).await.unwrap();
    brewctl(&app.database, release).await.expect_err("a waiting event does not expire");

    // A 1.2.0 receiver leaves only the hold.
    app.database.execute("delete from inbox_waiting").await;
    brewctl(&app.database, release).await.unwrap();
    app.send(&["a=3"]).await;
    app.until_offset(3).await;
    assert_eq!(app.applied().await, ["a=3", "b=2"]);
}

#[tokio::test]
async fn success_status_without_proof_parks_the_event_and_holds_its_key() {
    let app = Application::new().await;
    app.answer("2", 204);
    app.send(&["a=1", "a=2", "a=3", "b=4"]).await;
    let _receiver = app.start_receiver(&[]);

    until("the receiver to report the missing proof", async || {
        assert!(app.posted().iter().all(|event| event != "a=3"), "a=2 counted as applied without proof");
        http_get(&app.admin, "/readyz").await.filter(|response| response.contains("no_proof"))
    })
    .await;
    app.until_offset(4).await;
    assert_eq!(app.posted(), ["a=1", "a=2", "a=2", "b=4"]);
    assert_eq!(app.database.number("select count(*) from inbox_waiting").await, 2);

    // Once the id is in the inbox, the key continues without a third request.
    app.database.execute(&format!("select inbox_accept('{}', 'a=2')", app.consumer)).await;
    app.until_settled(4).await;
    assert_eq!(app.posted(), ["a=1", "a=2", "a=2", "a=3", "b=4"]);
}

/// The receiver checks each id a second time, in the transaction that stores the offset.
#[tokio::test]
async fn event_that_loses_its_proof_before_the_offset_passes_is_posted_again() {
    let app = Application::new().await;
    let blocker = app.block("a=1").await;
    app.send(&["a=1", "a=2", "b=3", "b=4"]).await;
    let _receiver = app.start_receiver(&[]);

    // The receiver posts b=4 only after it has seen the proof of b=3.
    until("the events of key b", async || (app.applied().await == ["b=3", "b=4"]).then_some(())).await;
    app.lose("b=3").await;
    drop(blocker);

    app.until_offset(4).await;
    assert_eq!(app.applied().await, ["a=1", "a=2", "b=4", "b=3"]);
}

#[tokio::test]
async fn key_keeps_its_order_when_a_backend_crash_loses_an_asynchronous_commit() {
    let Some(server) = Server::if_any().await else { return };
    let app = Application::on(server.database(inbox::migrations()).await).await;
    let until_applied = async |event: &str| {
        until(event, async || app.applied().await.into_iter().find(|applied| applied == event)).await
    };
    // The request for b=0 holds the offset back, so the stored offset cannot reveal the loss.
    app.handler.set_behaviour(|event| if event.body == "0" { Behaviour::Hang } else { Behaviour::Apply });
    app.send(&["b=0", "a=1"]).await;
    let receiver = app.start_receiver(&[]);
    until_applied("a=1").await;

    app.database.execute("checkpoint").await;
    server.stop_wal_writer().await;
    app.send(&["a=2"]).await;
    until_applied("a=2").await;
    app.send(&["c=9"]).await;
    until_applied("c=9").await;

    // A frozen receiver gets no error from the crash.
    receiver.signal(Signal::SIGSTOP);
    server.kill_session().await;
    assert_eq!(app.applied().await, ["a=1"]);
    app.send(&["a=3"]).await;
    receiver.signal(Signal::SIGCONT);

    until_applied("a=3").await;
    until_applied("c=9").await;
    assert_eq!(app.applied().await, ["a=1", "a=2", "a=3", "c=9"]);
}

#[tokio::test]
async fn doctor_prints_problems_and_their_fixes_as_json() {
    let app = Application::on(testkit::database(Vec::new()).await).await;
    let doctor = run_to_end(&program(RECEIVER), &["doctor", "--json"], &app.settings()).await;

    assert_eq!(doctor.status.code(), Some(1), "{doctor:?}");
    let findings: Vec<serde_json::Value> = serde_json::from_slice(&doctor.stdout).unwrap();
    let missing_inbox = serde_json::json!({
        "level": "problem",
        "subject": "inbox",
        "found": "the database has no current inbox",
        "fix": "outbox-publisher migrate --inbox --no-outbox",
    });
    assert!(findings.contains(&missing_inbox), "{findings:?}");
}

#[tokio::test]
async fn request_has_the_bearer_token_and_the_id_from_the_configured_header() {
    let app = Application::new().await;
    let headers = Headers::default().with("id", "from-debezium").with(header::EVENT_ID, "ignored");
    testkit::send(&app.kafka, vec![Record::new(&app.topic, b"a", b"1", headers)]).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let (sender, mut requests) = tokio::sync::mpsc::channel(1);
    let record = async move |headers: axum::http::HeaderMap| sender.send(headers).await.unwrap();
    tokio::spawn(
        axum::serve(listener, axum::Router::new().route("/", axum::routing::post(record))).into_future(),
    );

    let _receiver = app.start_receiver(&[
        ("BREW__HANDLER__URL", &url),
        ("BREW__HANDLER__TOKEN", "sesame"),
        ("BREW__ID_HEADER", "id"),
    ]);
    let request = until("a request", async || requests.try_recv().ok()).await;
    assert_eq!(request["authorization"], "Bearer sesame");
    assert_eq!(request["ce-id"], inbox::event_uuid("from-debezium").to_string());
}

#[tokio::test]
async fn token_can_end_with_a_newline_but_not_contain_one() {
    let app = Application::new().await;
    app.send(&["a=1"]).await;
    let _receiver = app.start_receiver(&[("BREW__HANDLER__TOKEN", "secret\n")]);

    app.until_offset(1).await;
    assert_eq!(app.handler.requests()[0].headers["authorization"], "Bearer secret");

    let settings = [app.settings(), vec![("BREW__HANDLER__TOKEN", "secret\nmore")]].concat();
    let refused = String::from_utf8(run_to_end(&program(RECEIVER), &[], &settings).await.stderr).unwrap();
    assert!(refused.contains("handler.token") && !refused.contains("secret"), "{refused}");
}

#[tokio::test]
async fn header_with_an_underscore_also_arrives_under_a_name_without_one() {
    let app = Application::new().await;
    let headers =
        Headers::default().with(header::EVENT_ID, "a=1").with("tenant_id", "7").with("tenant-id", "8");
    testkit::send(&app.kafka, vec![Record::new(&app.topic, b"a", b"1", headers)]).await;
    let _receiver = app.start_receiver(&[]);

    app.until_offset(1).await;
    let headers = &app.handler.requests()[0].headers;
    assert_eq!(headers["kafka-header-tenant_id"], "7");
    assert_eq!(headers["kafka-header-tenant-id"], "8");
    assert_eq!(headers["kafka-alias-tenant-id"], "7");
}

/// The console runs too, because it samples the waiting events and the dead letters.
#[tokio::test]
async fn answers_of_the_handler_are_stored_with_their_events_and_never_logged() {
    let app = Application::new().await;
    let status = Arc::new(AtomicU16::new(503));
    let current = Arc::clone(&status);
    let answer = move || {
        std::future::ready((axum::http::StatusCode::from_u16(current.load(Relaxed)).unwrap(), MARKER))
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(
        axum::serve(listener, axum::Router::new().route("/", axum::routing::post(answer))).into_future(),
    );

    let send = async |keys: &[&str]| {
        let records = keys.iter().map(|key| {
            let headers = Headers::default()
                .with(header::EVENT_ID, format!("{key} {MARKER}"))
                .with(header::TRACEPARENT, TRACEPARENT)
                .with("customer", MARKER);
            Record::new(&app.topic, key.as_bytes(), MARKER.as_bytes(), headers)
        });
        testkit::send(&app.kafka, records.collect()).await;
    };
    let until_stored = async |status: u16| {
        let stored = format!("select count(*) from inbox_waiting where last_error ~ '{status}.*{MARKER}'");
        until("the stored answer", async || (app.database.number(&stored).await > 0).then_some(())).await;
    };

    send(&["a", "b", "c"]).await;
    let observer = Observer::new().await;
    let settings = [app.settings(), vec![("BREW__HANDLER__URL", url.as_str())]].concat();
    let receiver = observer.start(&program(RECEIVER), &[], &settings);
    observer.until_served("/readyz", "the handler is down or overloaded").await;
    observer.assert_pages_lack_marker().await;

    // Postgres quotes the whole waiting event when it refuses it.
    let refuse = "alter table inbox_waiting add constraint no_errors check (last_error !~ '500') not valid";
    app.database.execute(refuse).await;
    status.store(500, Relaxed);
    send(&["d"]).await;
    observer.until_logged(&["failed to use the inbox", "no_errors"]).await;
    app.database.execute("alter table inbox_waiting drop constraint no_errors").await;
    until_stored(500).await;

    status.store(422, Relaxed);
    send(&["e"]).await;
    until_stored(422).await;
    let dead_letters = testkit::read(&events::topic::dead_letter(&app.topic, &app.consumer)).await;
    assert!(dead_letters[0].header(header::DEAD_REASON).unwrap().contains(MARKER));

    let console = Observer::new().await;
    let arguments = ["console", "--development", "--listen", &console.admin, "--url", &app.database.url];
    let process = console.start(BREW, &arguments, &[("KAFKA_BROKERS", &app.kafka.brokers)]);
    console.until_served("/metrics", &app.consumer).await;
    console.stop_without_marker(process).await;

    observer.stop_without_marker(receiver).await;
    assert!(observer.has_spans());
    for status in ["answered 503", "answered 500", "answered 422"] {
        observer.until_logged(&[status, &app.topic, "event_id"]).await;
    }
}
