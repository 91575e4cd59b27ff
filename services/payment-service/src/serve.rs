//! The running service: the consumer, the workers that call the provider, gRPC and the admin port, under one
//! supervisor.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use auth::Guard;
use brew_outbox::Consumer;
use database::Gate;
use messaging::{ConsumeMode, retention_asker, wait_for_topics};
use outbox::Wake;
use proto::payment::v1::payment_service_server::PaymentServiceServer;
use recovery::restore::Monitor;
use runtime::{Health, Supervisor, grpc, serve_admin};
use telemetry::catalogue;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::{
    Error,
    app::Rebuilder,
    circuit::Circuit,
    consumer::{Handler, NAME},
    gateway::Gateway,
    grpc::Payments,
    settings::Settings,
    store::calls::oldest_age_s,
    worker::Worker,
};

/// Consumes, calls and serves until `shutdown`.
///
/// # Errors
/// Settings that make no pool, client, consumer or server; a task that failed.
pub async fn serve(settings: Settings, shutdown: CancellationToken) -> Result<(), Error> {
    serve_with(settings, Guard::default(), shutdown).await
}

/// Like [`serve`], with authentication and TLS.
///
/// # Errors
/// As [`serve`].
pub async fn serve_with(settings: Settings, guard: Guard, shutdown: CancellationToken) -> Result<(), Error> {
    let db = database::connect_for_lookups(&settings.database).await?;
    let ask = retention_asker(&settings.kafka, &settings.consumer.topics);
    let lawful = inbox::check(&settings.inbox, &ask).await?;
    let health = Health::default();
    health.not_ready("restore check", "the database has not been compared with Kafka yet");

    health.not_ready("topics", "not checked yet");
    let mut tasks = Supervisor::new(shutdown.clone());
    tasks.spawn("admin", serve_admin(settings.admin.address, health.clone(), shutdown.clone()));
    let watch = runtime::watch(
        "database",
        health.clone(),
        shutdown.clone(),
        database::pinger(db.clone(), &settings.database),
    );
    tasks.spawn("readiness", watch);
    let payments = Payments { guard, db: db.clone(), gate: Gate::new(db.clone(), &settings.database) };
    tasks.spawn("grpc", serve_grpc(settings.clone(), payments, shutdown.clone()));

    let (wake, new_calls) = (Wake::default(), Wake::default());
    if settings.outbox.notify {
        tasks.spawn("notify", outbox::notify(db.clone(), wake.clone(), shutdown.clone()));
    }
    let timeout = Duration::from_millis(settings.gateway.timeout_ms);
    let retention = Duration::from_millis(settings.gateway.key_retention_ms);
    let worker = Worker {
        db: db.clone(),
        gateway: Gateway::new(&settings.gateway.url, timeout, retention)?,
        topic: settings.topics.payments.clone(),
        settings: settings.gateway.clone(),
        circuit: Arc::new(Mutex::new(Circuit::new(&settings.gateway))),
        new_calls: new_calls.clone(),
        new_events: wake,
    };
    let service =
        recovery::Service::new(NAME, &db, &settings.kafka, &settings.consumer, &settings.topics.payments);
    let monitor = Monitor::new(service.clone(), ConsumeMode::Forever);
    tasks.spawn("restore check", monitor.clone().run(Rebuilder, shutdown.clone()));
    tasks.spawn("gateway worker", {
        let (worker, monitor, shutdown) = (worker.clone(), monitor.clone(), shutdown.clone());
        async move {
            shutdown.run_until_cancelled(monitor.passed()).await;
            worker.run(shutdown).await
        }
    });
    tasks.spawn(
        "progress",
        recovery::progress::report(service, move || worker.clone().has_backlog(), shutdown.clone()),
    );
    let oldest = database::keep_told(&catalogue::GATEWAY_OLDEST, db.clone(), oldest_age_s, shutdown.clone());
    tasks.spawn("oldest call", oldest);
    let pruning = inbox::keep_pruned(db.clone(), NAME, settings.inbox.clone(), ask, lawful, shutdown.clone());
    tasks.spawn("inbox", pruning);
    let grace = Duration::from_millis(settings.drain_grace_ms);
    let pool = db.clone();
    tasks.spawn("consumer", async move {
        let told = |why: Option<&messaging::Error>| match why {
            Some(why) => health.not_ready("topics", why.to_string()),
            None => health.ready("topics"),
        };
        wait_for_topics(&settings.kafka, &settings.consumer, told, &shutdown).await;
        if shutdown.run_until_cancelled(monitor.passed()).await.is_none() {
            return Ok(());
        }
        health.ready("restore check");
        Consumer::with_options(NAME, &pool, &settings.kafka, settings.consumer)
            .consume(&Handler { new_calls }, ConsumeMode::Forever, shutdown)
            .await?;
        Ok::<(), messaging::Error>(())
    });
    tasks.run(grace).await?;
    database::close(db).await;
    Ok(())
}

async fn serve_grpc(
    settings: Settings,
    payments: Payments,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let listener = TcpListener::bind(settings.grpc.address).await?;
    tracing::info!(address = %listener.local_addr()?, "listening on the gRPC port");
    let (reporter, health_service) = tonic_health::server::health_reporter();
    reporter.set_serving::<PaymentServiceServer<Payments>>().await;
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::DESCRIPTORS)
    };
    let ending = grpc::ending::<PaymentServiceServer<Payments>>(reporter, shutdown);
    payments
        .guard
        .secure(grpc::server(Duration::from_millis(settings.grpc.timeout_ms)))?
        .layer(telemetry::rpc::GrpcLayer)
        .add_service(health_service)
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?)
        .add_service(PaymentServiceServer::new(payments).max_decoding_message_size(grpc::MAX_REQUEST_BYTES))
        .serve_with_incoming_shutdown(grpc::incoming(listener), ending)
        .await?;
    Ok(())
}
