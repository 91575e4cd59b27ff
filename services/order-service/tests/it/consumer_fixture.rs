//! Test fixture: an order-service that consumes from a real Kafka. Also builds the stock and payment events that tests
//! send to the service.

use events::{
    Event, OrderId, PaymentAuthorized, PaymentCaptureFailed, PaymentCaptured, PaymentDeclined, PaymentVoided,
    StockCommitted, StockRejected, StockReleased, StockReserved,
};
use order_service::{migrations, serve, settings};
use proto::order::v1::order_service_client::OrderServiceClient;
use testkit::{ShopRecord, TestDatabase};
use tokio::{net::TcpListener, task::JoinHandle};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

pub(crate) const CONSUMER: &str = "order-service";

pub(crate) struct ConsumingShop {
    pub(crate) database: TestDatabase,
    pub(crate) topic: String,
    pub(crate) client: OrderServiceClient<Channel>,
    shutdown: CancellationToken,
    running: JoinHandle<Result<(), shop_service::ServeError>>,
}

impl ConsumingShop {
    pub(crate) async fn open() -> Self {
        Self::on(testkit::database(migrations()).await).await
    }

    pub(crate) async fn on(database: TestDatabase) -> Self {
        let kafka = testkit::kafka();
        let topic = testkit::topic(&kafka, Some(CONSUMER)).await;
        let mut settings = settings::load(None).unwrap();
        settings.database = database.options();
        settings.kafka = kafka;
        settings.admin.address = "127.0.0.1:0".parse().unwrap();
        settings.consumer.topics = vec![topic.clone()];
        settings.consumer.group = format!("{topic}-group");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(serve(settings, listener, shutdown.clone()));
        let client = OrderServiceClient::connect(address).await.unwrap();
        Self { database, topic, client, shutdown, running }
    }

    /// Sends `events` in order. Each event's number serves as its outbox id and its event id.
    pub(crate) async fn send(&self, events: &[(u128, Event)]) {
        let records = events.iter().map(|(number, event)| ShopRecord::new(&self.topic, *number, event));
        testkit::send_to_shop(&Vec::from_iter(records)).await;
    }

    /// Sends one event, and waits until the consumer has passed it.
    pub(crate) async fn deliver(&self, number: u128, event: &Event) {
        testkit::deliver(&self.database, &[ShopRecord::new(&self.topic, number, event)]).await;
    }

    pub(crate) async fn close(self) {
        self.shutdown.cancel();
        self.running.await.unwrap().unwrap();
    }
}

/// Builds a stock or payment event for an order with a total of 4.20 EUR.
pub(crate) fn answer(order_id: OrderId, event_type: &str) -> Event {
    let (version, amount_minor, currency, reason) = (1, 420, "EUR".to_owned(), "no".to_owned());
    match event_type {
        "stock.reserved" => Event::StockReserved(StockReserved { order_id, version, lines: vec![] }),
        "stock.rejected" => Event::StockRejected(StockRejected { order_id, version, short: vec![] }),
        "stock.committed" => Event::StockCommitted(StockCommitted { order_id, version }),
        "stock.released" => Event::StockReleased(StockReleased { order_id, version, lines: vec![] }),
        "payment.authorized" => {
            Event::PaymentAuthorized(PaymentAuthorized { order_id, version, amount_minor, currency })
        }
        "payment.captured" => {
            Event::PaymentCaptured(PaymentCaptured { order_id, version, amount_minor, currency })
        }
        "payment.declined" => Event::PaymentDeclined(PaymentDeclined { order_id, version, reason }),
        "payment.capture_failed" => {
            Event::PaymentCaptureFailed(PaymentCaptureFailed { order_id, version, reason })
        }
        "payment.voided" => Event::PaymentVoided(PaymentVoided { order_id, version }),
        other => panic!("unknown event type {other}"),
    }
}
