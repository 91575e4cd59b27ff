//! Starts the service's tasks: the restore check, the consumer, the sender of provider calls and the gRPC server.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use auth::Guard;
use database::Gate;
use messaging::consumer::ConsumeMode;
use outbox::Wake;
use proto::payment::v1::payment_service_server::PaymentServiceServer;
use runtime::grpc::MAX_REQUEST_BYTES;
use shop_service::{
    ServeError, Service,
    consumer::{Apply, Subscription},
    grpc,
    recovery::progress,
};
use telemetry::catalogue;
use tokio_util::sync::CancellationToken;

use crate::{
    app::Rebuilder,
    circuit::Circuit,
    consumer::Handler,
    gateway::Gateway,
    grpc::Payments,
    settings::Settings,
    store::{calls::oldest_age_s, migrations},
    worker::Worker,
};

/// Runs the service until `shutdown`.
pub async fn serve(settings: Settings, shutdown: CancellationToken) -> Result<(), ServeError> {
    let Settings { database, admin, outbox, kafka, consumer, inbox, .. } = settings;
    let guard = Guard::for_listener(&settings.auth, &settings.tls, settings.grpc.address).await?;
    let timeout = Duration::from_millis(settings.gateway.timeout_ms);
    let key_retention = Duration::from_millis(settings.gateway.key_retention_ms);
    let gateway = Gateway::new(&settings.gateway.url, timeout, key_retention)
        .map_err(|error| ServeError::Part("the payment gateway client", error.into()))?;
    let listener = grpc::bind(settings.grpc.address).await?;
    let mut service =
        Service::start(Handler::NAME, migrations(), &database, &admin, &outbox, shutdown).await?;
    let (db, stop, topic) = (service.db.clone(), service.stop.clone(), settings.topics.payments);

    let new_calls = Wake::default();
    let wake = new_calls.clone();
    let subscription = Subscription {
        kafka,
        consumer,
        inbox,
        output_topic: topic.clone(),
        mode: ConsumeMode::Forever,
        wake,
    };
    let restore_check = subscription.start(&mut service, Handler, Rebuilder).await?;
    let participant = restore_check.participant();

    let worker = Worker {
        db: db.clone(),
        gateway,
        topic,
        circuit: Arc::new(Mutex::new(Circuit::new(&settings.gateway))),
        settings: settings.gateway,
        new_calls,
        new_events: service.new_events.clone(),
    };
    service.spawn("gateway worker", {
        let (worker, stop) = (worker.clone(), stop.clone());
        async move {
            stop.run_until_cancelled(restore_check.passed()).await;
            worker.run(stop).await
        }
    });
    let has_backlog = move || worker.clone().has_backlog();
    service.spawn_loop("progress", progress::report(participant, has_backlog));
    service.spawn(
        "oldest call",
        database::poll_gauge(&catalogue::GATEWAY_OLDEST, db.clone(), oldest_age_s, stop),
    );

    let payments = Payments { guard: guard.clone(), db: db.clone(), gate: Gate::new(db, &database) };
    let api = PaymentServiceServer::new(payments).max_decoding_message_size(MAX_REQUEST_BYTES);
    grpc::start(&mut service, api, guard, listener, settings.grpc.timeout_ms);

    Ok(service.run(settings.drain_grace_ms).await?)
}
