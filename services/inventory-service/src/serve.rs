//! Starts the service's tasks: the restore check, the consumer and the gRPC server. The restore check detects whether
//! the database has lost transactions. If so, it rebuilds the lost data from Kafka.

use std::sync::Arc;

use auth::Guard;
use database::Gate;
use messaging::{ConsumeMode, Tally};
use proto::inventory::v1::inventory_service_server::InventoryServiceServer;
use shop_service::recovery::restore::Monitor;
use runtime::grpc::MAX_REQUEST_BYTES;
use shop_service::{Apply, Service, Subscription, serve_grpc};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::{Error, app::Rebuilder, consumer::Handler, grpc::Inventory, internal::Config};

/// The options that come from the command line.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// Stop after reading the topics to the end.
    pub exit_when_idle: bool,
    /// Print `INSERT` for each applied event and `DUP` for each skipped duplicate, and print the totals on exit.
    pub print_records: bool,
}

/// Runs the service until `shutdown`, and counts the consumed events in `tally`.
pub async fn run(
    config: Config,
    guard: Guard,
    options: Options,
    tally: Arc<Tally>,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let settings = config.base;
    let listener = TcpListener::bind(settings.grpc.address).await?;
    let mut service = Service::start(&settings.database, &settings.admin, &settings.outbox, shutdown).await?;
    service.isolates_failures = config.isolate_failures;
    let (db, stop, topic) = (service.db.clone(), service.stop.clone(), settings.topics.inventory);
    let mode = if options.exit_when_idle { ConsumeMode::UntilIdle } else { ConsumeMode::Forever };

    let recovery = shop_service::recovery::Service::new(Handler::NAME, &db, &settings.kafka, &settings.consumer, &topic);
    let restore_check = Monitor::new(recovery.clone(), mode);
    let handler = Handler {
        topic: topic.clone(),
        new_events: service.new_events.clone(),
        tally: Arc::clone(&tally),
        print_records: options.print_records,
    };
    let subscription =
        Subscription { kafka: settings.kafka, consumer: settings.consumer, inbox: settings.inbox, mode };
    service.consume(subscription, restore_check.clone(), handler).await?;
    let check = restore_check.run_with_isolation(Rebuilder { topic }, config.isolate_failures, stop.clone());
    service.tasks.spawn("restore check", check);
    if mode == ConsumeMode::Forever {
        let has_backlog = || async { Ok(false) };
        service.tasks.spawn("progress", shop_service::recovery::progress::report(recovery, has_backlog, stop.clone()));
    }

    let inventory =
        Inventory { guard: guard.clone(), db: db.clone(), gate: Gate::new(db, &settings.database) };
    let api = InventoryServiceServer::new(inventory).max_decoding_message_size(MAX_REQUEST_BYTES);
    service.require_signing_keys(&guard);
    service.tasks.spawn("grpc", serve_grpc::<_, Error>(api, guard, listener, settings.grpc.timeout_ms, stop));

    service.run(settings.drain_grace_ms).await?;
    if options.print_records {
        tally.print();
    }
    Ok(())
}
