//! Starts the service's tasks: the gRPC server, the background processing of orders, and optionally a relay. The relay
//! publishes the outbox to Kafka.

use std::{sync::Arc, time::Duration};

use auth::{Guard, Quota};
use database::Gate;
use messaging::ConsumeMode;
use outbox::internal::LockPolicy;
use proto::order::v1::order_service_server::OrderServiceServer;
use shop_service::recovery::restore::Monitor;
use relay::{Mode, Setup, SharedOptions, Source, Target};
use runtime::{Health, grpc::MAX_REQUEST_BYTES};
use secrecy::ExposeSecret;
use shop_service::{Apply, Service, Subscription, serve_grpc};
use telemetry::catalogue;
use tokio::{net::TcpListener, sync::Semaphore};
use tokio_util::sync::CancellationToken;

use crate::{
    Error,
    admission::{Admission, Limits, Outages},
    app::Rebuilder,
    consumer::Handler,
    group_commit::GroupCommit,
    grpc::Orders,
    internal::Config,
    restore_wait::RestoreWait,
    settings::{RelaySettings, Settings},
    store::{pipeline::stall_s, sagas::oldest_open_age_s},
    sweeper::Sweeper,
    watches::WatchedOrders,
};

/// Runs the service until `shutdown`, then finishes the gRPC calls in progress.
pub async fn run(
    Config { base: settings, added, .. }: Config,
    guard: Guard,
    listener: TcpListener,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let admission = Admission::new(Limits {
        max_open: i64::try_from(added.orders.max_open).unwrap_or(i64::MAX),
        max_backlog: Duration::from_millis(added.orders.max_backlog_ms),
    });
    let max_wait = Duration::from_millis(added.orders.max_wait_ms);
    let mut service = Service::start(&settings.database, &settings.admin, &settings.outbox, shutdown).await?;
    service.isolates_failures = added.consumer.isolate_failures;
    let (db, stop, topic) = (service.db.clone(), service.stop.clone(), settings.topics.orders.clone());
    let answer_timeout = Duration::from_millis(settings.orders.answer_timeout_ms);

    let groups = [added.orders.peer_groups, vec![settings.consumer.group.clone()]].concat();
    let outages = Outages::new(&settings.kafka, groups);
    service.tasks.spawn("admission", admission.clone().run(db.clone(), outages, stop.clone()));
    let watched = WatchedOrders::default();
    let watch_interval = Duration::from_millis(settings.grpc.watch_interval_ms.get());
    service.tasks.spawn("watched orders", watched.clone().run(db.clone(), watch_interval, stop.clone()));
    let restore_wait = Arc::new(RestoreWait::default());
    service.tasks.spawn("restore wait", Arc::clone(&restore_wait).run(db.clone(), stop.clone()));
    if settings.relay.in_process {
        start_relay(&mut service, &settings, added.relay.upkeep)?;
    }
    let mut restore_check = None;
    if settings.orders.background {
        restore_check = Some(start_background(&mut service, &settings, answer_timeout, max_wait).await?);
    }

    let gate = Arc::new(Gate::new(db.clone(), &settings.database));
    let orders = Orders {
        guard: guard.clone(),
        restore_check,
        restore_wait,
        db: db.clone(),
        gate: Arc::clone(&gate),
        topic: topic.clone(),
        group_commit: GroupCommit::new(db, gate, topic, answer_timeout),
        watched,
        admission,
        shutdown: stop.clone(),
        wake: service.new_events.clone(),
        call_permits: Semaphore::new(settings.grpc.max_calls),
        call_quota: Quota::within(settings.grpc.max_calls),
        watch_quota: Quota::within(settings.grpc.max_watches),
        watch_permits: Arc::new(Semaphore::new(settings.grpc.max_watches)),
    };
    let api = OrderServiceServer::new(orders).max_decoding_message_size(MAX_REQUEST_BYTES);
    service.require_signing_keys(&guard);
    service.tasks.spawn("grpc", serve_grpc::<_, Error>(api, guard, listener, settings.grpc.timeout_ms, stop));

    Ok(service.run(settings.drain_grace_ms).await?)
}

/// Starts a relay and partition maintenance for the service's own outbox.
fn start_relay(service: &mut Service, settings: &Settings, lock_policy: LockPolicy) -> Result<(), Error> {
    let RelaySettings { direct_url, workers, options, upkeep, .. } = settings.relay.clone();
    options.validate()?;
    options.validate_drain(settings.drain_grace_ms)?;
    let mut shared = SharedOptions::default();
    shared.upkeep = upkeep;
    shared.lock_policy = lock_policy;
    shared.validate()?;

    let url = match direct_url.expose_secret() {
        "" => settings.database.url.expose_secret(),
        direct => direct,
    };
    // The service wakes this relay through an in-process channel, so the relay needs no LISTEN connection.
    let source = Source { workers, stands_by: false, ..Source::new("orders", url) };
    let setup = Setup {
        source,
        target: Target {
            kafka: settings.kafka.clone(),
            declared: [(settings.topics.orders.clone(), settings.kafka.partitions)].into(),
        },
        options,
        mode: Mode::Forever,
        // The relay's health does not affect the service's readiness, because orders are accepted while Kafka is down.
        health: Health::default(),
        observer: None,
        wake: service.new_events.clone(),
    };
    let relay = relay::run_all(vec![setup], shared, service.stop.clone());
    service.tasks.spawn("relay", async move { relay.await.map(drop) });
    Ok(())
}

/// Starts the restore check, the consumer, the gauges and the task that cancels overdue orders. The restore check
/// detects whether the database has lost transactions. If so, it rebuilds the lost data from Kafka. Returns a handle
/// for waiting until the check has passed.
async fn start_background(
    service: &mut Service,
    settings: &Settings,
    answer_timeout: Duration,
    max_wait: Duration,
) -> Result<Monitor, Error> {
    let Settings { kafka, consumer, inbox, .. } = settings.clone();
    let (db, stop, topic) = (service.db.clone(), service.stop.clone(), settings.topics.orders.clone());
    let (mode, new_events) = (ConsumeMode::Forever, service.new_events.clone());

    let recovery = shop_service::recovery::Service::new(Handler::NAME, &db, &kafka, &consumer, &topic);
    let restore_check = Monitor::new(recovery.clone(), mode);
    let rebuilder = Rebuilder { topic: topic.clone(), answer_timeout };
    let check = restore_check.clone().run_with_isolation(rebuilder, service.isolates_failures, stop.clone());
    service.tasks.spawn("restore check", check);

    let interval = Duration::from_millis(settings.orders.sweep_interval_ms.get());
    let sweeper =
        Sweeper { db: db.clone(), topic: topic.clone(), interval, max_wait, wake: new_events.clone() };
    service.tasks.spawn("sweeper", sweeper.run(recovery, restore_check.clone(), stop.clone()));

    let subscription = Subscription { kafka, consumer, inbox, mode };
    service.consume(subscription, restore_check.clone(), Handler { topic, new_events }).await?;

    let stall = database::poll_gauge(&catalogue::PIPELINE_STALL, db.clone(), stall_s, stop.clone());
    service.tasks.spawn("pipeline stall", stall);
    let oldest = database::poll_gauge(&catalogue::ORDER_OPEN, db, oldest_open_age_s, stop);
    service.tasks.spawn("oldest order", oldest);
    Ok(restore_check)
}
