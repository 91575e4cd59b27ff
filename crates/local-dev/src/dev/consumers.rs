//! Registers the consumers of `brewctl dev`.
//!
//! A consumer that a replay or a rename has stopped is only reported. The user needs the servers to finish that change.

use std::time::Duration;

use inbox::{Session, changes::stop_reason, watches::Registration};
use operations::{
    Database, Pool,
    consumers::consumer_statuses,
    watch::{EmptyInbox, register_watch, watches_in},
};
use telemetry::output::{note, printable};
use tokio::time::sleep;
use tokio_postgres::Client;

use super::handler::{Handler, Reader};
use crate::profile::kafka_options;

/// A developer should not wait a minute to learn of a skipped event.
const WATCH_DELAY: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Keeps the group, the id header and the ignored topics of an earlier `brewctl inbox watch`.
pub(super) async fn watch(
    reader: &Reader,
    ignored_types: &[String],
    database: &Database,
    brokers: &str,
) -> anyhow::Result<()> {
    if report_if_stopped(&database.open().await?, &reader.consumer).await? {
        return Ok(());
    }

    let mut earlier =
        watches_in(&mut Pool::default(), database).await?.into_iter().map(|watch| watch.registration);
    let earlier = earlier.find(|registration| registration.consumer == reader.consumer);

    let registration = Registration {
        consumer: reader.consumer.clone(),
        group: earlier.as_ref().map_or(&reader.consumer, |earlier| &earlier.group).clone(),
        topics: reader.topics.clone(),
        ignored_topics: earlier.iter().flat_map(|earlier| earlier.ignored_topics.clone()).collect(),
        id_header: earlier.map_or(events::header::EVENT_ID.to_owned(), |earlier| earlier.id_header),
        ignored_types: ignored_types.to_vec(),
        delay: WATCH_DELAY,
    };
    let decider = database::Decider { who: "brewctl dev", why: "" };
    register_watch(database, &kafka_options(brokers)?, &registration, EmptyInbox::Accept, decider).await?;

    note(format_args!("{:<9} {}: {}, watched", "consumer", reader.consumer, reader.topics.join(", ")));
    Ok(())
}

/// `brewctl outbox wait` knows only the registered consumers, and the application may call it at once.
pub(super) async fn await_registration(handler: &Handler, database: Database) -> anyhow::Result<()> {
    let client = database.open().await?;
    let mut pool = Pool::default();
    while !report_if_stopped(&client, &handler.consumer).await? {
        let statuses = consumer_statuses(&mut pool, &database).await?;
        let is_registered = statuses.get(&handler.consumer).is_some_and(|status| {
            status.is_registered && handler.topics.iter().all(|topic| status.topics.contains(topic))
        });
        if is_registered {
            note(format_args!("{:<9} {handler}", "consumer"));
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns whether the consumer is stopped.
async fn report_if_stopped(client: &Client, consumer: &str) -> anyhow::Result<bool> {
    let Some(reason) = stop_reason(Session::new(client, consumer)).await? else { return Ok(false) };
    note(printable(&format!("{:<9} {consumer} waits: {reason}", "consumer")));
    Ok(true)
}
