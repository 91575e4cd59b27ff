//! payment-service's consumer on a real Postgres and Kafka. Each provider call is stored once, and each response is
//! applied once. The tests take the place of the worker that calls the provider.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test that cannot go on fails")]

use std::{num::NonZeroUsize, time::Duration};

use events::{CancelReason, Event, OrderCancelled, OrderConfirmed, OrderCreated, OrderId};
use messaging::KafkaOptions;
use payment_service::{
    app::{self, Call, Pick},
    domain::{Operation, Outcome, Status},
    migrations, serve, settings,
};
use sea_orm::DatabaseConnection;
use shop_service::Sweep;
use testkit::{ShopRecord, TRACEPARENT, TestDatabase};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

const LEASE: Duration = Duration::from_secs(60);
const TOPIC: &str = "payments";
const CONSUMER: &str = "payment-service";
/// Keeps the service's own worker from leasing a call. A row trigger would let it lock the call first, and the test's
/// lease would skip the locked row.
const NO_LEASES: &str = "
    create function refuse() returns trigger language plpgsql as 'begin raise lock_not_available; end';
    create trigger refuse before update on gateway_calls for each statement
      when (current_setting('application_name') = 'service') execute function refuse()";

struct Fixture {
    database: TestDatabase,
    pool: DatabaseConnection,
    /// It has one partition, so that records that are sent together form one batch.
    topic: String,
}

impl Fixture {
    async fn open() -> Self {
        let database = testkit::database(migrations()).await;
        database.execute(NO_LEASES).await;
        let kafka = KafkaOptions { partitions: 1, ..testkit::kafka() };
        let topic = testkit::topic(&kafka, Some(CONSUMER)).await;

        let mut settings = settings::load(None).unwrap();
        let separator = if database.url.contains('?') { '&' } else { '?' };
        settings.database.url = format!("{}{separator}application_name=service", database.url).into();
        settings.kafka = kafka;
        settings.admin.address = "127.0.0.1:0".parse().unwrap();
        settings.grpc.address = "127.0.0.1:0".parse().unwrap();
        settings.consumer.group = topic.clone();
        settings.consumer.topics = vec![topic.clone()];
        settings.consumer.members = NonZeroUsize::MIN;
        settings.topics.payments = format!("{topic}.payments");
        tokio::spawn(serve(settings, CancellationToken::new()));
        // The check would replay the events of the test, instead of leaving them to the consumer.
        let passed = "select count(*) from restore_check where restore_check_passed()";
        testkit::until("the restore check", async || (database.number(passed).await == 1).then_some(()))
            .await;

        let pool = database.pool().await;
        Self { database, pool, topic }
    }

    /// Returns whether the consumer has applied the event.
    async fn deliver(&self, id: u128, event: &Event) -> bool {
        let applied = "select count(*) from processed_outbox_ids";
        let before = self.database.number(applied).await;

        testkit::deliver(&self.database, &[ShopRecord::new(&self.topic, id, event)]).await;
        self.database.number(applied).await > before
    }

    /// Leases the next call, as a closed circuit breaker would.
    async fn take(&self, lease: Duration) -> Option<Call> {
        self.pick(Pick::LongestDue, lease).await
    }

    async fn pick(&self, pick: Pick, lease: Duration) -> Option<Call> {
        let mut leased = app::take_calls(&self.pool, &mut Sweep::default(), pick, lease, 1).await.unwrap();
        leased.pop().map(|leased| leased.call)
    }

    /// Returns whether the response was applied, which appends an event.
    async fn settle(&self, call: &Call, outcome: &Outcome) -> bool {
        let before = self.outbox_event_types().await.len();

        app::settle_calls(&self.pool, TOPIC, &[(call, outcome)]).await.unwrap();
        self.outbox_event_types().await.len() > before
    }

    /// Leases the due call and applies `outcome` as the provider's response.
    async fn answer(&self, operation: Operation, outcome: &Outcome) {
        let call = self.take(LEASE).await.expect("a call that is due");
        assert_eq!(call.operation, operation);
        assert!(self.settle(&call, outcome).await);
    }

    async fn status(&self) -> Status {
        app::get_payment(&self.pool, OrderId(1)).await.unwrap().status
    }

    async fn outbox_event_types(&self) -> Vec<String> {
        let rows = self.database.client().await;
        let rows = rows.query("select event_type from outbox order by id", &[]).await.unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    }
}

fn created(total_minor: i64) -> Event {
    ordered(OrderId(1), total_minor)
}

fn ordered(order_id: OrderId, total_minor: i64) -> Event {
    let (currency, payment_token) = ("EUR".to_owned(), "tok".to_owned());
    Event::OrderCreated(OrderCreated {
        order_id,
        version: 1,
        customer: None,
        idempotency_key: None,
        lines: vec![],
        total_minor,
        currency,
        payment_token,
    })
}

fn confirmed() -> Event {
    let currency = "EUR".to_owned();
    Event::OrderConfirmed(OrderConfirmed { order_id: OrderId(1), version: 2, total_minor: 500, currency })
}

fn cancelled() -> Event {
    let reason = CancelReason::Requested;
    Event::OrderCancelled(OrderCancelled { order_id: OrderId(1), version: 3, reason })
}

fn done() -> Outcome {
    Outcome::Done(Uuid::from_u128(7))
}

#[tokio::test]
async fn provider_call_is_stored_once_and_its_result_is_appended_to_the_outbox_once() {
    let fixture = Fixture::open().await;
    assert!(fixture.deliver(1, &created(500)).await);
    assert!(!fixture.deliver(1, &created(500)).await, "a redelivery is skipped");
    assert!(fixture.deliver(2, &created(500)).await, "another event of the same order");
    assert_eq!(fixture.database.number("select count(*) from gateway_calls").await, 1);

    let call = fixture.take(LEASE).await.unwrap();
    assert!(call.idempotency_key.starts_with("authorize:order-1:"), "{}", call.idempotency_key);
    assert_eq!(call.request["amount_minor"], 500);
    assert!(fixture.take(LEASE).await.is_none(), "a leased call is not leased again");
    assert!(fixture.settle(&call, &done()).await);
    assert!(!fixture.settle(&call, &done()).await, "another worker's late response is ignored");
    assert_eq!(fixture.outbox_event_types().await, ["payment.authorized"]);

    fixture.deliver(3, &confirmed()).await;
    fixture.answer(Operation::Capture, &done()).await;
    assert_eq!(fixture.outbox_event_types().await, ["payment.authorized", "payment.captured"]);
    assert_eq!(fixture.status().await, Status::Captured);
    let traced = format!("select count(*) from outbox where headers->>'traceparent' = '{TRACEPARENT}'");
    assert_eq!(fixture.database.number(&traced).await, 2);
}

/// A replica that crashes may or may not have sent its provider call. The next attempt must send exactly the same call,
/// so that the provider can recognise a duplicate.
#[tokio::test]
async fn provider_call_without_a_response_is_retried_with_the_same_key_and_body() {
    let fixture = Fixture::open().await;
    fixture.deliver(1, &created(500)).await;
    let first = fixture.take(Duration::ZERO).await.unwrap();
    let second = fixture.take(LEASE).await.unwrap();
    assert_eq!((&first.idempotency_key, &first.request), (&second.idempotency_key, &second.request));
    assert_eq!((first.attempts, second.attempts), (1, 2));
    app::postpone_call(&fixture.pool, &second, Duration::from_secs(60), Some("timed out")).await.unwrap();
    assert!(fixture.take(LEASE).await.is_none(), "a postponed call is not due yet");
    assert_eq!(fixture.status().await, Status::Authorizing);
}

#[tokio::test]
async fn only_the_first_retries_of_a_call_overtake_the_queue() {
    let fixture = Fixture::open().await;
    fixture.deliver(1, &created(500)).await;
    fixture.deliver(2, &ordered(OrderId(2), 500)).await;

    let mut orders = Vec::new();
    for _ in 0..5 {
        orders.push(fixture.take(Duration::ZERO).await.unwrap().order_id.0);
    }
    assert_eq!(orders, [1, 1, 1, 1, 2]);
}

/// A provider call that never gets a response becomes due again after each attempt. An open circuit breaker sends one
/// trial call at a time to test the provider. If the breaker always picked the unanswered call, every trial would fail,
/// and other customers' calls would never be sent.
#[tokio::test]
async fn circuit_breaker_prefers_a_new_call_as_its_trial_call() {
    let fixture = Fixture::open().await;
    fixture.deliver(1, &created(500)).await;
    fixture.take(Duration::ZERO).await.unwrap();
    fixture.deliver(2, &ordered(OrderId(2), 500)).await;
    let trial = fixture.pick(Pick::Newest, LEASE).await.unwrap();
    assert_eq!(trial.order_id, OrderId(2));
    assert_eq!(fixture.take(LEASE).await.unwrap().order_id, OrderId(1));
}

/// The provider retains idempotency keys. Replaying an event into an empty database must produce the same key, so that
/// the customer is not charged twice. A different order with the same order number must get a different key.
#[tokio::test]
async fn idempotency_key_of_a_provider_call_is_derived_from_the_event_id() {
    let mut keys = Vec::new();
    for event_id in [1, 1, 2] {
        let fixture = Fixture::open().await;
        fixture.deliver(event_id, &created(500)).await;
        keys.push(fixture.take(LEASE).await.unwrap().idempotency_key);
    }
    assert_eq!(keys[0], keys[1]);
    assert_ne!(keys[0], keys[2]);
}

#[tokio::test]
async fn payment_is_refunded_if_the_order_is_cancelled_during_the_capture() {
    let fixture = Fixture::open().await;
    fixture.deliver(1, &created(500)).await;
    fixture.answer(Operation::Authorize, &done()).await;
    fixture.deliver(2, &confirmed()).await;
    fixture.deliver(3, &cancelled()).await;
    fixture.answer(Operation::Capture, &done()).await;
    fixture.answer(Operation::Refund, &done()).await;
    assert_eq!(
        fixture.outbox_event_types().await,
        ["payment.authorized", "payment.captured", "payment.refunded"]
    );
    assert_eq!(fixture.status().await, Status::Refunded);
}

#[tokio::test]
async fn order_created_event_that_arrives_after_the_cancellation_schedules_no_provider_call() {
    let fixture = Fixture::open().await;
    fixture.deliver(1, &cancelled()).await;
    fixture.deliver(2, &created(500)).await;
    assert!(fixture.take(LEASE).await.is_none());
    assert_eq!(fixture.status().await, Status::Cancelled);
}

/// When the provider is slow, a cancellation can arrive before the authorization is attempted. The call is then never
/// sent.
#[tokio::test]
async fn cancellation_deletes_an_authorization_call_that_was_never_attempted() {
    let fixture = Fixture::open().await;
    fixture.deliver(1, &created(500)).await;
    fixture.deliver(2, &cancelled()).await;
    assert!(fixture.take(LEASE).await.is_none());
    assert_eq!(fixture.status().await, Status::Cancelled);
    assert!(fixture.deliver(3, &created(500)).await, "another event of the same order");
    assert!(fixture.take(LEASE).await.is_none());
    assert!(fixture.outbox_event_types().await.is_empty());
}

/// The provider may have executed the first attempt. The service therefore retries the authorization until the provider
/// responds, and then voids it.
#[tokio::test]
async fn cancellation_voids_an_authorization_that_was_already_attempted() {
    let fixture = Fixture::open().await;
    fixture.deliver(1, &created(500)).await;
    let call = fixture.take(Duration::ZERO).await.unwrap();
    app::postpone_call(&fixture.pool, &call, Duration::ZERO, Some("timed out")).await.unwrap();
    fixture.deliver(2, &cancelled()).await;
    assert_eq!(fixture.status().await, Status::Authorizing);
    fixture.answer(Operation::Authorize, &done()).await;
    fixture.answer(Operation::Void, &done()).await;
    assert_eq!(fixture.outbox_event_types().await, ["payment.authorized", "payment.voided"]);
}

#[tokio::test]
async fn invalid_order_events_are_rejected_and_nothing_is_stored() {
    let fixture = Fixture::open().await;
    let records = (1..).zip([created(0), created(-500), confirmed()]);
    let records = records.map(|(id, event)| ShopRecord::new(&fixture.topic, id, &event));
    testkit::send_to_shop(&Vec::from_iter(records)).await;

    let reasons = testkit::dead_letter_reasons(&fixture.topic, CONSUMER, 3).await;
    for (reason, expected) in
        reasons.iter().zip(["invalid amount 0", "invalid amount -500", "is confirmed, but"])
    {
        assert!(reason.contains(expected), "{reason}");
    }
    assert_eq!(fixture.database.number("select count(*) from processed_outbox_ids").await, 0);
    assert_eq!(fixture.database.number("select count(*) from payments").await, 0);
}

#[tokio::test]
async fn migrations_can_be_reverted_and_reapplied() {
    let database = testkit::database_without_template(migrations()).await;
    let pool = database.pool().await;
    database::revert(&pool, migrations()).await.unwrap();
    database::migrate(&pool, migrations()).await.unwrap();
    assert_eq!(database.number("select count(*) from payments").await, 0);
}

#[tokio::test]
async fn service_reports_ready_only_while_its_database_is_reachable() {
    let database = testkit::database(migrations()).await;
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, Some("payment-service")).await;
    let settings = [
        ("BREW__GRPC__ADDRESS", "127.0.0.1:0"),
        ("BREW__KAFKA__BROKERS", &kafka.brokers),
        ("BREW__CONSUMER__GROUP", &topic),
        ("BREW__CONSUMER__TOPICS", &topic),
    ];
    let program = env!("CARGO_BIN_EXE_payment-service");
    testkit::assert_readiness_follows_database(program, &database, &settings).await;
}

#[tokio::test]
async fn no_provider_call_is_scheduled_if_an_order_is_created_and_cancelled_in_one_batch() {
    let fixture = Fixture::open().await;
    let events = [created(500), ordered(OrderId(2), 700), cancelled()];
    let records = (1..).zip(&events).map(|(id, event)| ShopRecord::new(&fixture.topic, id, event));
    testkit::deliver(&fixture.database, &Vec::from_iter(records)).await;

    let transactions = "select count(distinct xmin::text) from processed_outbox_ids";
    assert_eq!(fixture.database.number(transactions).await, 1);
    assert_eq!(fixture.status().await, Status::Cancelled);
    assert_eq!(fixture.take(LEASE).await.unwrap().request["amount_minor"], 700);
    assert!(fixture.take(LEASE).await.is_none());
}
