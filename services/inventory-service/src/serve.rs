//! Starts the service's tasks: the restore check, the consumer and the gRPC server.

use std::sync::Arc;

use auth::Guard;
use database::Gate;
use messaging::consumer::ConsumeMode;
use proto::inventory::v1::inventory_service_server::InventoryServiceServer;
use runtime::grpc::MAX_REQUEST_BYTES;
use shop_service::{
    ServeError, Service,
    consumer::{Apply, Subscription},
    grpc,
    recovery::progress,
};
use tokio_util::sync::CancellationToken;

use crate::{
    app::Rebuilder, consumer::Handler, grpc::Inventory, settings::Settings, store::migrations, tally::Tally,
};

/// The options that come from the command line.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct Options {
    /// Exit after reading the topics to the end.
    #[arg(long)]
    pub exit_when_idle: bool,
    /// Print INSERT for each applied event and DUP for each skipped duplicate, and print the totals on exit.
    #[arg(long)]
    pub print_records: bool,
}

/// Runs the service until `shutdown`, and returns the numbers of consumed events.
pub async fn serve(
    settings: Settings,
    options: Options,
    shutdown: CancellationToken,
) -> Result<Arc<Tally>, ServeError> {
    let Settings { database, admin, outbox, kafka, consumer, inbox, .. } = settings;
    let guard = Guard::for_listener(&settings.auth, &settings.tls, settings.grpc.address).await?;
    let listener = grpc::bind(settings.grpc.address).await?;
    let mut service =
        Service::start(Handler::NAME, migrations(), &database, &admin, &outbox, shutdown).await?;
    let (db, topic) = (service.db.clone(), settings.topics.inventory);

    let mode = if options.exit_when_idle { ConsumeMode::UntilIdle } else { ConsumeMode::Forever };
    let wake = service.new_events.clone();
    let subscription = Subscription { kafka, consumer, inbox, output_topic: topic.clone(), mode, wake };
    let tally = Arc::new(Tally::default());
    let handler =
        Handler { topic: topic.clone(), tally: Arc::clone(&tally), print_records: options.print_records };
    let restore_check = subscription.start(&mut service, handler, Rebuilder { topic }).await?;
    if mode == ConsumeMode::Forever {
        let has_backlog = || async { Ok(false) };
        service.spawn_loop("progress", progress::report(restore_check.participant(), has_backlog));
    }

    let inventory = Inventory { guard: guard.clone(), db: db.clone(), gate: Gate::new(db, &database) };
    let api = InventoryServiceServer::new(inventory).max_decoding_message_size(MAX_REQUEST_BYTES);
    grpc::start(&mut service, api, guard, listener, settings.grpc.timeout_ms);

    service.run(settings.drain_grace_ms).await?;
    if options.print_records {
        tally.print();
    }
    Ok(tally)
}
