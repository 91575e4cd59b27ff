//! Starts the service's tasks: the gRPC server, the background processing of orders, and optionally a relay. The relay
//! publishes the outbox to Kafka.

use std::{sync::Arc, time::Duration};

use auth::{Guard, Quota};
use database::Gate;
use messaging::consumer::ConsumeMode;
use proto::order::v1::order_service_server::OrderServiceServer;
use relay::{Setup, Source};
use runtime::grpc::MAX_REQUEST_BYTES;
use secrecy::ExposeSecret;
use shop_service::{
    ServeError, Service,
    consumer::{Apply, Subscription},
    recovery::restore::Monitor,
};
use telemetry::catalogue;
use tokio::{net::TcpListener, sync::Semaphore};
use tokio_util::sync::CancellationToken;

use crate::{
    admission::{Admission, Limits, Outages},
    app::Rebuilder,
    consumer::Handler,
    group_commit::GroupCommit,
    grpc::Orders,
    restore_wait::RestoreWait,
    settings::{RelaySettings, Settings},
    store::{migrations, pipeline::stall_s, sagas::oldest_open_age_s},
    sweeper::Sweeper,
    watches::WatchedOrders,
};

/// Runs the service until `shutdown`, then finishes the gRPC calls in progress. The caller binds `listener` itself,
/// which lets it use port 0 and learn the assigned port.
pub async fn serve(
    settings: Settings,
    listener: TcpListener,
    shutdown: CancellationToken,
) -> Result<(), ServeError> {
    let Settings { database, admin, outbox, grpc, .. } = &settings;
    let guard = Guard::for_listener(&settings.auth, &settings.tls, grpc.address).await?;
    let mut service = Service::start(Handler::NAME, migrations(), database, admin, outbox, shutdown).await?;
    let (db, stop, topic) = (service.db.clone(), service.stop.clone(), settings.topics.orders.clone());
    let answer_timeout = Duration::from_millis(settings.orders.answer_timeout_ms);

    let admission = start_admission(&mut service, &settings);
    let watched = WatchedOrders::default();
    let watch_interval = Duration::from_millis(grpc.watch_interval_ms.get());
    service.spawn_loop("watched orders", watched.clone().run(db.clone(), watch_interval));
    let restore_wait = Arc::new(RestoreWait::default());
    service.spawn_loop("restore wait", Arc::clone(&restore_wait).run(db.clone()));
    if settings.relay.in_process {
        start_relay(&mut service, &settings).map_err(|error| ServeError::Part("the relay", error.into()))?;
    }
    let mut restore_check = None;
    if settings.orders.background {
        restore_check = Some(start_background(&mut service, &settings, answer_timeout).await?);
    }

    let gate = Arc::new(Gate::new(db.clone(), database));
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
        shutdown: stop,
        wake: service.new_events.clone(),
        call_permits: Semaphore::new(grpc.max_calls),
        call_quota: Quota::within(grpc.max_calls),
        watch_quota: Quota::within(grpc.max_watches),
        watch_permits: Arc::new(Semaphore::new(grpc.max_watches)),
    };
    let api = OrderServiceServer::new(orders).max_decoding_message_size(MAX_REQUEST_BYTES);
    shop_service::grpc::start(&mut service, api, guard, listener, grpc.timeout_ms);

    Ok(service.run(settings.drain_grace_ms).await?)
}

/// Starts the task that counts the open orders, and returns the quota that it renews.
fn start_admission(service: &mut Service, settings: &Settings) -> Admission {
    let admission = Admission::new(Limits {
        max_open: i64::try_from(settings.orders.max_open).unwrap_or(i64::MAX),
        max_backlog: Duration::from_millis(settings.orders.max_backlog_ms),
    });
    let mut groups = settings.orders.peer_groups.clone();
    groups.push(settings.consumer.group.clone());
    let outages = Outages::new(&settings.kafka, groups);

    service.spawn_loop("admission", admission.clone().run(service.db.clone(), outages));
    admission
}

/// Starts a relay and partition maintenance for the service's own outbox. The relay's health does not affect the
/// service's readiness, because orders are accepted while Kafka is down.
fn start_relay(service: &mut Service, settings: &Settings) -> Result<(), relay::Error> {
    let RelaySettings { direct_url, workers, options, upkeep, .. } = settings.relay.clone();
    options.validate()?;
    options.validate_drain(settings.drain_grace_ms)?;
    upkeep.validate()?;

    let url = match direct_url.expose_secret() {
        "" => settings.database.url.expose_secret(),
        direct => direct,
    };
    // The service wakes this relay through an in-process channel, so the relay needs no LISTEN connection.
    let source = Source { workers, stands_by: false, ..Source::new("orders", url) };
    let mut setup = Setup::new(source, settings.kafka.clone());
    setup.options = options;
    setup.upkeep = upkeep;
    setup.wake = service.new_events.clone();

    let relay = relay::run(vec![setup], service.stop.clone());
    service.spawn("relay", async move { relay.await.map(drop) });
    Ok(())
}

/// Starts the restore check, the consumer, the gauges and the task that cancels overdue orders.
async fn start_background(
    service: &mut Service,
    settings: &Settings,
    answer_timeout: Duration,
) -> Result<Monitor, inbox::Error> {
    let Settings { kafka, consumer, inbox, .. } = settings.clone();
    let (db, stop, topic) = (service.db.clone(), service.stop.clone(), settings.topics.orders.clone());

    let wake = service.new_events.clone();
    let subscription = Subscription {
        kafka,
        consumer,
        inbox,
        output_topic: topic.clone(),
        mode: ConsumeMode::Forever,
        wake,
    };
    let rebuilder = Rebuilder { topic: topic.clone(), answer_timeout };
    let restore_check = subscription.start(service, Handler { topic: topic.clone() }, rebuilder).await?;

    let sweeper = Sweeper {
        db: db.clone(),
        topic,
        interval: Duration::from_millis(settings.orders.sweep_interval_ms.get()),
        max_wait: Duration::from_millis(settings.orders.max_wait_ms),
        wake: service.new_events.clone(),
    };
    service.spawn_loop("sweeper", sweeper.run(restore_check.clone()));

    let stall = database::poll_gauge(&catalogue::PIPELINE_STALL, db.clone(), stall_s, stop.clone());
    service.spawn("pipeline stall", stall);
    let oldest = database::poll_gauge(&catalogue::ORDER_OPEN, db, oldest_open_age_s, stop);
    service.spawn("oldest order", oldest);
    Ok(restore_check)
}
