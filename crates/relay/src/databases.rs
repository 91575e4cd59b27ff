//! The relay's entry point. It groups the outboxes by database, and starts each database's shared tasks.

use std::{sync::Arc, time::Duration};

use database::ConnectionString;
use futures::stream::{self, FuturesUnordered, StreamExt};
use outbox::Wake;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::{
    Delivery, Error, Mode, Report, Setup, Source, WantedMode, driver,
    notify_listener::listen,
    options::check_rules,
    report::add_reports,
    shared::{Database, OTHER_CONNECTIONS, tenants},
};

/// Publishes outboxes until `shutdown` is cancelled, or until they are drained in [`Mode::UntilDrained`]. At shutdown,
/// each relay finishes its current batch. Failures are logged and retried, with a backoff from 50 ms to 5 s. An outbox
/// with an old schema is not published until `migrate` has run.
///
/// Outboxes whose URLs differ only in `?schema=` share their connections. A URL with a pattern, such as
/// `?schema=tenant_*`, selects the outboxes in all matching schemas, also in schemas that are created later.
///
/// # Errors
/// Returns an error if the options are invalid or a worker panics. The options are checked before connecting. Returns
/// [`Error::LateCopies`] if a relay has to stop before it has repaired a compacted topic, and [`Error::NeedsOperator`]
/// or [`Error::Undeliverable`] if an outbox cannot be drained.
pub async fn run(setups: Vec<Setup>, shutdown: CancellationToken) -> Result<Report, Error> {
    let mut databases: Vec<Vec<Setup>> = Vec::new();
    for setup in setups {
        validate(&setup)?;
        match databases.iter_mut().find(|group| can_share(&group[0], &setup)) {
            Some(group) => group.push(setup),
            None => databases.push(vec![setup]),
        }
    }
    let running = databases.into_iter().map(|group| run_database(group, &shutdown));
    add_reports(Report::default(), FuturesUnordered::from_iter(running)).await
}

fn validate(Setup { source, options, upkeep, .. }: &Setup) -> Result<(), Error> {
    options.validate()?;
    upkeep.validate()?;

    let is_polled = source.delivery == Delivery::AtLeastOnce && source.mode != WantedMode::Cdc;
    let rule = format!("{}: a pattern of schemas requires at-least-once polling", source.name);
    check_rules(&[(is_polled || ConnectionString::schema_pattern(&source.url).is_none(), &rule)])
}

/// Whether two outboxes can use the same Postgres connections and Kafka producers.
fn can_share(one: &Setup, other: &Setup) -> bool {
    let servers = |Source { url, direct_url, prepared, .. }: &Source| {
        let parse = |url: &str| Some(url.parse::<ConnectionString>().ok()?.without_schema());
        Some((parse(url)?, parse(direct_url)?, *prepared, url == direct_url))
    };
    servers(&one.source).is_some_and(|found| Some(found) == servers(&other.source))
        && [one, other].iter().all(|setup| setup.source.delivery == Delivery::AtLeastOnce)
        && [one, other].iter().all(|setup| setup.connector.is_none())
        && one.options == other.options
        && one.kafka == other.kafka
}

/// Publishes the outboxes of one database. `group` must not be empty.
async fn run_database(group: Vec<Setup>, shutdown: &CancellationToken) -> Result<Report, Error> {
    let Setup { source, options, mode, wake, .. } = group[0].clone();
    let is_shared = group.len() > 1 || ConnectionString::schema_pattern(&source.url).is_some();
    let database =
        Arc::new(Database::new(&source.name, is_shared, options.max_connections - OTHER_CONNECTIONS));
    let listens = group.iter().any(|setup| setup.source.listen);
    // A notification does not identify its outbox. If the database can have several outboxes, a notification therefore
    // wakes only the watcher task, which checks their id sequences to find the outboxes with new rows.
    let wake = if is_shared { Wake::default() } else { wake };

    let mut relays = JoinSet::new();
    for setup in group {
        let setup = setup.for_outbox(setup.source.clone(), &database);
        if let Some(pattern) = ConnectionString::schema_pattern(&setup.source.url) {
            relays.spawn(tenants::run(setup, pattern, shutdown.clone()));
        } else {
            setup.register();
            relays.spawn(driver::run_outbox(setup, shutdown.clone()));
        }
    }
    let ended = stream::poll_fn(|context| relays.poll_join_next(context)).map(|ended| ended?);
    let published = add_reports(Report::default(), ended);
    let (session, interval) = (options.session(&source), Duration::from_millis(options.poll_max_ms));
    let report = tokio::select! {
        report = published => report,
        never = database.watcher.run(&source.name, &session, interval, &wake) => match never {},
        never = listen(&source.name, options.direct_session(&source), &wake),
            if listens && mode == Mode::Forever => match never {},
    };
    database.close().await;
    report
}
