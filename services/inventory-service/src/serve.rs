//! The running service: the consumer, gRPC and the admin port, under one supervisor.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use auth::Guard;
use brew_outbox::Consumer;
use database::Gate;
use messaging::{ConsumeMode, Tally, retention_asker, wait_for_topics};
use outbox::Wake;
use proto::inventory::v1::inventory_service_server::InventoryServiceServer;
use recovery::restore::Monitor;
use runtime::{Health, Supervisor, grpc, serve_admin};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::{
    Error,
    app::Rebuilder,
    consumer::{Handler, NAME},
    grpc::Inventory,
    settings::Settings,
};

/// What the command line adds to the settings.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// Stop when the topics are read to their end.
    pub exit_when_idle: bool,
    /// Print an `INSERT` or `DUP` line for each event, and the sums at the end.
    pub print_records: bool,
}

/// Consumes and serves until `shutdown`, or until idle; counts in `tally`.
///
/// # Errors
/// Settings that make no pool, consumer or server; a task that failed.
pub async fn serve(
    settings: Settings,
    options: Options,
    tally: Arc<Tally>,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    serve_with(settings, Guard::default(), options, tally, shutdown).await
}

/// Like [`serve`], with authentication and TLS.
///
/// # Errors
/// As [`serve`].
pub async fn serve_with(
    settings: Settings,
    guard: Guard,
    options: Options,
    tally: Arc<Tally>,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let db = database::connect_for_lookups(&settings.database).await?;
    let ask = retention_asker(&settings.kafka, &settings.consumer.topics);
    let lawful = inbox::check(&settings.inbox, &ask).await?;
    let health = Health::default();
    health.not_ready("restore check", "the database has not been compared with Kafka yet");

    health.not_ready("topics", "not checked yet");
    let grace = Duration::from_millis(settings.drain_grace_ms);
    // Ends the servers also when the consumer has ended by itself.
    let servers = shutdown.child_token();

    let mut tasks = Supervisor::new(shutdown.clone());
    tasks.spawn("admin", serve_admin(settings.admin.address, health.clone(), servers.clone()));
    let watch = runtime::watch(
        "database",
        health.clone(),
        servers.clone(),
        database::pinger(db.clone(), &settings.database),
    );
    tasks.spawn("readiness", watch);
    let inventory = Inventory { guard, db: db.clone(), gate: Gate::new(db.clone(), &settings.database) };
    tasks.spawn("grpc", serve_grpc(settings.clone(), inventory, servers.clone()));

    let wake = Wake::default();
    if settings.outbox.notify {
        tasks.spawn("notify", outbox::notify(db.clone(), wake.clone(), servers.clone()));
    }
    let pruning = inbox::keep_pruned(db.clone(), NAME, settings.inbox.clone(), ask, lawful, servers.clone());
    tasks.spawn("inbox", pruning);
    let mode = if options.exit_when_idle { ConsumeMode::UntilIdle } else { ConsumeMode::Forever };
    let service =
        recovery::Service::new(NAME, &db, &settings.kafka, &settings.consumer, &settings.topics.inventory);
    let monitor = Monitor::new(service.clone(), mode);
    let rebuilder = Rebuilder { topic: settings.topics.inventory.clone() };
    tasks.spawn("restore check", monitor.clone().run(rebuilder, servers.clone()));
    if mode == ConsumeMode::Forever {
        tasks.spawn("progress", recovery::progress::report(service, || async { Ok(false) }, servers.clone()));
    }
    let (pool, counts) = (db.clone(), Arc::clone(&tally));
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
        let handler = Handler {
            topic: settings.topics.inventory,
            new_events: wake,
            tally: Arc::clone(&counts),
            print_records: options.print_records,
        };
        let done = Consumer::with_options(NAME, &pool, &settings.kafka, settings.consumer)
            .consume(&handler, mode, shutdown)
            .await?;
        counts.dead_letters.fetch_add(done.dead_letters, Relaxed);
        servers.cancel();
        Ok::<(), messaging::Error>(())
    });
    tasks.run(grace).await?;
    database::close(db).await;
    if options.print_records {
        tally.print();
    }
    Ok(())
}

async fn serve_grpc(
    settings: Settings,
    inventory: Inventory,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let listener = TcpListener::bind(settings.grpc.address).await?;
    tracing::info!(address = %listener.local_addr()?, "listening on the gRPC port");
    let (reporter, health_service) = tonic_health::server::health_reporter();
    reporter.set_serving::<InventoryServiceServer<Inventory>>().await;
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::DESCRIPTORS)
    };
    let ending = grpc::ending::<InventoryServiceServer<Inventory>>(reporter, shutdown);
    inventory
        .guard
        .secure(grpc::server(Duration::from_millis(settings.grpc.timeout_ms)))?
        .layer(telemetry::rpc::GrpcLayer)
        .add_service(health_service)
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?)
        .add_service(
            InventoryServiceServer::new(inventory).max_decoding_message_size(grpc::MAX_REQUEST_BYTES),
        )
        .serve_with_incoming_shutdown(grpc::incoming(listener), ending)
        .await?;
    Ok(())
}
