//! The running service: gRPC with health and reflection, and the admin port, under one supervisor.

use std::{sync::Arc, time::Duration};

use auth::Guard;
use brew_outbox::Consumer;
use database::Gate;
use messaging::{ConsumeMode, retention_asker, wait_for_topics};
use outbox::Wake;
use proto::order::v1::order_service_server::OrderServiceServer;
use recovery::restore::Monitor;
use relay::{Mode, Setup, Source, Target};
use runtime::{Health, Supervisor, grpc, serve_admin};
use sea_orm::DatabaseConnection;
use secrecy::ExposeSecret;
use telemetry::catalogue;
use tokio::{net::TcpListener, sync::Semaphore};
use tokio_util::sync::CancellationToken;

use crate::{
    Error,
    admission::{Admission, Limits},
    app::Rebuilder,
    consumer::{Handler, NAME},
    group_commit::GroupCommit,
    grpc::Orders,
    settings::{AllSettings, RelaySettings, Settings},
    store::{pipeline::stall_s, sagas::oldest_open_age_s},
    sweeper::Sweeper,
    watches::WatchedOrders,
};

/// Serves until `shutdown`, then ends the calls that are under way. `listener` is bound by the caller, who so knows
/// the port.
///
/// # Errors
/// Settings that make no pool, a port that is taken, a server that failed.
pub async fn serve(
    settings: Settings,
    listener: TcpListener,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    serve_with(settings.into(), Guard::default(), listener, shutdown).await
}

/// Like [`serve`], with every setting.
///
/// # Errors
/// As [`serve`].
pub async fn serve_with(
    settings: AllSettings,
    guard: Guard,
    listener: TcpListener,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let admission = Admission::new(Limits {
        max_open: i64::try_from(settings.max_open).unwrap_or(i64::MAX),
        max_backlog: Duration::from_millis(settings.max_backlog_ms),
    });
    let (max_wait, settings) = (Duration::from_millis(settings.max_wait_ms), settings.base);
    let db = database::connect_for_lookups(&settings.database).await?;
    let (health, wake) = (Health::default(), Wake::default());
    let service =
        recovery::Service::new(NAME, &db, &settings.kafka, &settings.consumer, &settings.topics.orders);
    let monitor = Monitor::new(service.clone(), ConsumeMode::Forever);
    let answer_timeout = Duration::from_millis(settings.orders.answer_timeout_ms);
    let gate = Arc::new(Gate::new(db.clone(), &settings.database));
    let watched = WatchedOrders::default();
    let orders = OrderServiceServer::new(Orders {
        guard: guard.clone(),
        restore_check: settings.orders.background.then(|| monitor.clone()),
        db: db.clone(),
        gate: Arc::clone(&gate),
        topic: settings.topics.orders.clone(),
        group_commit: GroupCommit::new(db.clone(), gate, settings.topics.orders.clone(), answer_timeout),
        watched: watched.clone(),
        admission: admission.clone(),
        shutdown: shutdown.clone(),
        wake: wake.clone(),
        room: Semaphore::new(settings.grpc.max_calls),
        watches: Arc::new(Semaphore::new(settings.grpc.max_watches)),
    })
    .max_decoding_message_size(grpc::MAX_REQUEST_BYTES);

    let (reporter, health_service) = tonic_health::server::health_reporter();
    reporter.set_serving::<OrderServiceServer<Orders>>().await;
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::DESCRIPTORS)
    };
    tracing::info!(address = %listener.local_addr()?, "listening on the gRPC port");
    let server = guard
        .secure(grpc::server(Duration::from_millis(settings.grpc.timeout_ms)))?
        .layer(telemetry::rpc::GrpcLayer)
        .add_service(health_service)
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?)
        .add_service(orders);

    if settings.orders.background {
        health.not_ready("topics", "not checked yet");
    }
    let mut tasks = Supervisor::new(shutdown.clone());
    tasks.spawn("admin", serve_admin(settings.admin.address, health.clone(), shutdown.clone()));
    let watch = runtime::watch(
        "database",
        health.clone(),
        shutdown.clone(),
        database::pinger(db.clone(), &settings.database),
    );
    tasks.spawn("readiness", watch);
    tasks.spawn("admission", admission.run(db.clone(), shutdown.clone()));
    let watch_interval = Duration::from_millis(settings.grpc.watch_interval_ms.get());
    tasks.spawn("watched orders", watched.run(db.clone(), watch_interval, shutdown.clone()));
    if settings.outbox.notify {
        tasks.spawn("notify", outbox::notify(db.clone(), wake.clone(), shutdown.clone()));
    }
    if settings.relay.in_process {
        publish(&mut tasks, &settings, wake.clone(), &shutdown)?;
    }
    if settings.orders.background {
        let topic = settings.topics.orders.clone();
        let rebuilder = Rebuilder { topic: topic.clone(), answer_timeout };
        tasks.spawn("restore check", monitor.clone().run(rebuilder, shutdown.clone()));
        let interval = Duration::from_millis(settings.orders.sweep_interval_ms.get());
        let sweeper = Sweeper { db: db.clone(), topic, interval, max_wait, wake: wake.clone() };
        tasks.spawn("sweeper", sweeper.run(service, monitor.clone(), shutdown.clone()));
        consume(&mut tasks, &settings, &db, health, wake, monitor, &shutdown).await?;
    }
    let ending = grpc::ending::<OrderServiceServer<Orders>>(reporter, shutdown.clone());
    tasks.spawn("grpc", async move {
        let calls = grpc::incoming(listener);
        server.serve_with_incoming_shutdown(calls, ending).await.map_err(Error::from)
    });
    tasks.run(Duration::from_millis(settings.drain_grace_ms)).await?;
    database::close(db).await;
    Ok(())
}

/// Publishes the service's own outbox, and keeps its tables.
fn publish(
    tasks: &mut Supervisor,
    settings: &Settings,
    wake: Wake,
    shutdown: &CancellationToken,
) -> Result<(), Error> {
    let RelaySettings { direct_url, workers, options, upkeep, .. } = settings.relay.clone();
    options.validate()?;
    options.validate_drain(settings.drain_grace_ms)?;
    upkeep.validate()?;
    let url = match direct_url.expose_secret() {
        "" => settings.database.url.expose_secret(),
        direct => direct,
    };
    // Woken in memory: it need not listen.
    let source = Source { workers, stands_by: false, ..Source::new("orders", url) };
    let kept = relay::upkeep(source.clone(), options.clone(), upkeep, shutdown.clone());
    tasks.spawn("upkeep", kept);
    let setup = Setup {
        source,
        target: Target {
            kafka: settings.kafka.clone(),
            declared: [(settings.topics.orders.clone(), settings.kafka.partitions)].into(),
        },
        options,
        mode: Mode::Forever,
        // Of its own: orders are taken on while nothing can be published. The outbox is there for that.
        health: Health::default(),
        observer: None,
        wake,
    };
    let published = relay::run(setup, shutdown.clone());
    tasks.spawn("relay", async move { published.await.map(drop) });
    Ok(())
}

/// Starts the consumer of answers, inbox pruning and the gauges.
async fn consume(
    tasks: &mut Supervisor,
    settings: &Settings,
    db: &DatabaseConnection,
    health: Health,
    wake: Wake,
    monitor: Monitor,
    shutdown: &CancellationToken,
) -> Result<(), Error> {
    let ask = retention_asker(&settings.kafka, &settings.consumer.topics);
    let lawful = inbox::check(&settings.inbox, &ask).await?;
    let remembered = settings.inbox.clone();
    let pruning = inbox::keep_pruned(db.clone(), NAME, remembered, ask, lawful, shutdown.clone());
    tasks.spawn("inbox", pruning);
    let stall = database::keep_told(&catalogue::PIPELINE_STALL, db.clone(), stall_s, shutdown.clone());
    tasks.spawn("pipeline stall", stall);

    let oldest = database::keep_told(&catalogue::ORDER_OPEN, db.clone(), oldest_open_age_s, shutdown.clone());
    tasks.spawn("oldest order", oldest);

    let (settings, db, shutdown) = (settings.clone(), db.clone(), shutdown.clone());
    tasks.spawn("consumer", async move {
        let told = |why: Option<&messaging::Error>| match why {
            // Orders are taken on without it.
            None | Some(messaging::Error::BrokerAway(_)) => health.ready("topics"),
            Some(why) => health.not_ready("topics", why.to_string()),
        };
        wait_for_topics(&settings.kafka, &settings.consumer, told, &shutdown).await;
        if shutdown.run_until_cancelled(monitor.passed()).await.is_none() {
            return Ok(());
        }
        let handler = Handler { topic: settings.topics.orders, new_events: wake };
        Consumer::with_options(NAME, &db, &settings.kafka, settings.consumer)
            .consume(&handler, ConsumeMode::Forever, shutdown)
            .await?;
        Ok::<(), messaging::Error>(())
    });
    Ok(())
}
