//! Runs the receiver's tasks under one supervisor.

use std::{sync::Arc, time::Duration};

use brew_outbox::Consumer;
use inbox::changes::StopReason;
use messaging::group::Group;
use runtime::{Health, Supervisor, poll_readiness, return_freed_memory, serve_admin};
use telemetry::Repeats;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    clients::Clients, collisions, doctor, membership, monitor, receiver, report::Reporter, retention,
    settings::Settings,
};

const START_RETRY_WAIT: Duration = Duration::from_secs(2);
const START: &str = "start";
const NOT_PREPARED: &str = "waiting for the inbox and the topics: run `inbox-receiver doctor`";

pub(crate) async fn run(settings: &'static Settings, shutdown: CancellationToken) -> anyhow::Result<()> {
    let Settings { consumer: name, kafka, .. } = settings;
    let clients = Clients::new(settings)?;
    let db = database::connect_for_lookups(&settings.database).await?;
    let topics = &settings.topics;
    let health = Health::default();
    let sample = watch::Sender::default();
    let mut reporter = Reporter::new(settings, health.clone(), sample.subscribe());
    let mut tasks = Supervisor::new(shutdown.clone());
    tasks.spawn("admin", serve_admin(settings.admin.address, health.clone(), shutdown.clone()));
    tasks.spawn("memory", return_freed_memory(shutdown.clone()));

    let group = Arc::new(Group::new(kafka, name)?);
    let monitored = Arc::clone(&group);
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

    // The pruner must not change an inbox that has an old schema.
    let inbox_is_current = Arc::new(Notify::new());
    let checked = shutdown.clone().run_until_cancelled_owned(Arc::clone(&inbox_is_current).notified_owned());
    let retention = move || retention::of_all_topics(settings);
    let prune =
        inbox::run_pruner(db.clone(), name, settings.inbox.clone(), retention, true, shutdown.clone());
    tasks.spawn("pruner", async { if checked.await.is_some() { prune.await } else { Ok(()) } });

    let consumer = Consumer::new(name, &db, kafka, &Vec::from_iter(topics.iter().map(String::as_str)));
    tasks.spawn("receiver", async move {
        // Each replay or rename ends one iteration.
        loop {
            let start = await_start(settings, &consumer, &health, &inbox_is_current);
            if shutdown.run_until_cancelled(start).await.is_none() {
                return Ok(());
            }

            let stop = shutdown.child_token();
            let receive = async {
                let admission = membership::await_admission(settings, &monitored, &health);
                if stop.run_until_cancelled(admission).await.is_none() {
                    return Ok(());
                }
                tracing::info!(consumer = settings.consumer, topics = ?consumer.options.topics, "receiving");
                receiver::run(&clients, &consumer.options, &mut reporter, &stop).await
            };
            let received = tokio::select! {
                result = receive => result,
                never = monitor::run(settings, &monitored, &health, &sample) => match never {},
                never = collisions::log(settings) => match never {},
            };
            if received.is_err() || shutdown.is_cancelled() {
                return received;
            }
        }
    });
    Ok(tasks.run(Duration::from_millis(settings.drain_grace_ms)).await?)
}

/// Waits for the inbox, for the end of a replay or a rename, and for the topics. Creates the dead letter topics.
async fn await_start(settings: &Settings, consumer: &Consumer, health: &Health, inbox_is_current: &Notify) {
    let warnings = Repeats::default();
    health.not_ready(START, NOT_PREPARED);
    loop {
        let prepare = async {
            let client = doctor::connect_to_inbox(settings).await?;
            doctor::require_no_stop_reason(&client, &settings.consumer).await?;
            drop(client);
            inbox_is_current.notify_one();
            anyhow::Ok(consumer.prepare_topics().await?)
        };
        let Err(error) = prepare.await else { break };

        health.not_ready(START, describe_wait(&error));
        let error = format!("{error:#}");
        if warnings.count(&error).is_some() {
            tracing::warn!("cannot start yet: {error}");
        }
        tokio::time::sleep(START_RETRY_WAIT).await;
    }
    health.ready(START);
}

fn describe_wait(error: &anyhow::Error) -> String {
    if let Some(problem) = error.downcast_ref::<doctor::Problem>() {
        return format!("waiting for the inbox: {}", problem.fix);
    }
    error.downcast_ref::<StopReason>().map_or(NOT_PREPARED.to_owned(), StopReason::to_string)
}
