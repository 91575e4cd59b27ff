//! Runs the receiver's tasks under one supervisor.

use std::{sync::Arc, time::Duration};

use brew_outbox::Consumer;
use messaging::{Group, internal::consume_keyed};
use runtime::{Health, Supervisor, poll_readiness, serve_admin};
use tokio_util::sync::CancellationToken;

use crate::{delivery::Receiver, doctor, endpoint::Endpoint, settings::Settings};

const START_RETRY_WAIT: Duration = Duration::from_secs(2);
const START: &str = "start";

pub(crate) async fn run(settings: &'static Settings, shutdown: CancellationToken) -> anyhow::Result<()> {
    let Settings { consumer: name, kafka, .. } = settings;
    let endpoint = Endpoint::new(&settings.handler)?;
    let db = database::connect_for_lookups(&settings.database).await?;
    let topics = &*settings.topics().leak();
    let health = Health::default();
    let receiver = Receiver::new(settings, endpoint, db.clone(), health.clone());
    let mut tasks = Supervisor::new(shutdown.clone());
    tasks.spawn("admin", serve_admin(settings.admin.address, health.clone(), shutdown.clone()));

    let group = Arc::new(Group::new(kafka, name)?);
    let reach_kafka = move || {
        let group = Arc::clone(&group);
        async move {
            // Only this request needs the group's coordinator.
            group.committed(topics).await?;
            let ends = group.ends(topics).await?;
            let deleted = topics.iter().find(|topic| ends.iter().all(|(found, ..)| found != *topic));
            deleted.map_or(Ok(()), |topic| Err(messaging::Error::NoTopic(topic.clone())))
        }
    };
    tasks.spawn("kafka check", poll_readiness("kafka", health.clone(), shutdown.clone(), reach_kafka));
    let ping = database::pinger(db.clone(), &settings.database);
    tasks.spawn("database check", poll_readiness("database", health.clone(), shutdown.clone(), ping));
    let retention = messaging::retention_fetcher(kafka, topics);
    tasks.spawn(
        "pruner",
        inbox::run_pruner(db.clone(), name, settings.inbox.clone(), retention, true, shutdown.clone()),
    );

    let consumer = Consumer::new(name, &db, kafka, &Vec::from_iter(topics.iter().map(String::as_str)));
    tasks.spawn("receiver", async move {
        if shutdown.run_until_cancelled(await_start(settings, &consumer, &health)).await.is_none() {
            return Ok(());
        }
        tokio::select! {
            result = consume_keyed(kafka, &consumer.options, &receiver, &shutdown) => result,
            never = receiver.ledger.answer_lookups(&receiver.requests) => match never {},
        }
    });
    Ok(tasks.run(Duration::from_millis(settings.drain_grace_ms)).await?)
}

/// Waits for the inbox and the topics, and creates the dead letter topics.
async fn await_start(settings: &Settings, consumer: &Consumer, health: &Health) {
    health.not_ready(START, "waiting for the inbox and the topics: run `inbox-receiver doctor`");
    loop {
        let prepare = async {
            doctor::connect_to_inbox(settings).await?;
            anyhow::Ok(consumer.prepare_topics().await?)
        };
        let Err(error) = prepare.await else { break };
        tracing::warn!("cannot start yet: {error:#}");
        tokio::time::sleep(START_RETRY_WAIT).await;
    }
    health.ready(START);
    tracing::info!(consumer = settings.consumer, topics = ?consumer.options.topics, "receiving");
}
