//! Starts the service's tasks: the restore check, the consumer, the sender of provider calls and the gRPC server. The
//! restore check detects whether the database has lost transactions. If so, it rebuilds the lost data from Kafka.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use auth::Guard;
use database::Gate;
use messaging::ConsumeMode;
use outbox::Wake;
use proto::payment::v1::payment_service_server::PaymentServiceServer;
use shop_service::recovery::restore::Monitor;
use runtime::grpc::MAX_REQUEST_BYTES;
use shop_service::{Apply, Service, Subscription, serve_grpc};
use telemetry::catalogue;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::{
    Error, app::Rebuilder, circuit::Circuit, consumer::Handler, gateway::Gateway, grpc::Payments,
    internal::Config, store::calls::oldest_age_s, worker::Worker,
};

/// Runs the service until `shutdown`, with the authentication and TLS that `guard` provides.
pub async fn run(config: Config, guard: Guard, shutdown: CancellationToken) -> Result<(), Error> {
    let settings = config.base;
    let timeout = Duration::from_millis(settings.gateway.timeout_ms);
    let key_retention = Duration::from_millis(settings.gateway.key_retention_ms);
    let gateway = Gateway::new(&settings.gateway.url, timeout, key_retention)?;
    let listener = TcpListener::bind(settings.grpc.address).await?;
    let mut service = Service::start(&settings.database, &settings.admin, &settings.outbox, shutdown).await?;
    service.isolates_failures = config.isolate_failures;
    let (db, stop, topic) = (service.db.clone(), service.stop.clone(), settings.topics.payments);
    let (mode, new_calls) = (ConsumeMode::Forever, Wake::default());

    let recovery = shop_service::recovery::Service::new(Handler::NAME, &db, &settings.kafka, &settings.consumer, &topic);
    let restore_check = Monitor::new(recovery.clone(), mode);
    let subscription =
        Subscription { kafka: settings.kafka, consumer: settings.consumer, inbox: settings.inbox, mode };
    service.consume(subscription, restore_check.clone(), Handler { new_calls: new_calls.clone() }).await?;
    let check = restore_check.clone().run_with_isolation(Rebuilder, config.isolate_failures, stop.clone());
    service.tasks.spawn("restore check", check);

    let worker = Worker {
        db: db.clone(),
        gateway,
        topic,
        circuit: Arc::new(Mutex::new(Circuit::new(&settings.gateway))),
        settings: settings.gateway,
        new_calls,
        new_events: service.new_events.clone(),
    };
    service.tasks.spawn("gateway worker", {
        let (worker, stop) = (worker.clone(), stop.clone());
        async move {
            stop.run_until_cancelled(restore_check.passed()).await;
            worker.run(stop).await
        }
    });
    let has_backlog = move || worker.clone().has_backlog();
    service.tasks.spawn("progress", shop_service::recovery::progress::report(recovery, has_backlog, stop.clone()));
    let oldest = database::poll_gauge(&catalogue::GATEWAY_OLDEST, db.clone(), oldest_age_s, stop.clone());
    service.tasks.spawn("oldest call", oldest);

    let payments = Payments { guard: guard.clone(), db: db.clone(), gate: Gate::new(db, &settings.database) };
    let api = PaymentServiceServer::new(payments).max_decoding_message_size(MAX_REQUEST_BYTES);
    service.require_signing_keys(&guard);
    service.tasks.spawn("grpc", serve_grpc::<_, Error>(api, guard, listener, settings.grpc.timeout_ms, stop));

    Ok(service.run(settings.drain_grace_ms).await?)
}
