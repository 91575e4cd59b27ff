//! Sweeps and counts the waiting events. These queries read the whole table, so they have their own connection.
//! The same loop reports this receiver's [membership].

use std::{
    convert::Infallible,
    sync::LazyLock,
    time::{Duration, Instant},
};

use inbox::{
    Session,
    status::{ConsumerStatus, consumer_status},
};
use messaging::{
    Offsets,
    group::{Group, GroupOffset},
};
use opentelemetry::KeyValue;
use runtime::Health;
use secrecy::ExposeSecret;
use telemetry::{Repeats, catalogue, metrics};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_postgres::types::Type;

use crate::{membership, settings::Settings, store};

static SWEEP: LazyLock<String> = LazyLock::new(|| store::expand(include_str!("../sql/sweep.sql")));

const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);
/// After a restore, the group is ahead of the database until each member has rewound.
const COMPARISONS: u32 = 3;
const HEALTH_PART: &str = "waiting events";

#[derive(Clone, Default)]
pub(crate) struct Sample {
    pub(crate) status: ConsumerStatus,
    pub(crate) has_other_database: bool,
}

pub(crate) async fn run(
    settings: &Settings,
    group: &Group,
    health: &Health,
    sample: &watch::Sender<Sample>,
) -> Infallible {
    let errors = Repeats::default();
    loop {
        let Err(error) = sample_until_error(settings, group, health, sample).await;
        health.not_ready(HEALTH_PART, "cannot be read: run `inbox-receiver doctor`");
        let error = telemetry::chain(&error);
        if let Some(times) = errors.count(&error) {
            tracing::warn!(error, times, "failed to read the waiting events");
        }
        sleep(MIN_INTERVAL).await;
    }
}

async fn sample_until_error(
    settings: &Settings,
    group: &Group,
    health: &Health,
    sample: &watch::Sender<Sample>,
) -> Result<Infallible, store::Error> {
    let client = outbox::connection::connect_for_command(settings.database.url.expose_secret()).await?;
    let session = Session::new(&client, &settings.consumer);
    let mut compared_at = Instant::now();
    let mut times_ahead = 0;
    let mut had_problem = false;
    loop {
        timeout(store::TIMEOUT, membership::report(session, &settings.member_id)).await??;

        let started = Instant::now();
        let status = timeout(store::TIMEOUT, consumer_status(session)).await??;
        if status.waiting() > 0 {
            timeout(store::TIMEOUT, session.query(&SWEEP, &[])).await??;
        }
        record_gauges(&settings.consumer, &status);
        sample.send_replace(Sample { status, has_other_database: times_ahead >= COMPARISONS });
        health.ready(HEALTH_PART);

        let problem = Some(health.waiting_for().join("; ")).filter(|problem| !problem.is_empty());
        if std::mem::replace(&mut had_problem, problem.is_some()) || problem.is_some() {
            timeout(store::TIMEOUT, store_problem(session, problem.as_deref())).await?;
        }

        // With a large table, the queries may take only a twentieth of the time.
        sleep((started.elapsed() * 20).clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
        if compared_at.elapsed() > COMPARE_INTERVAL {
            let is_ahead =
                timeout(store::TIMEOUT, is_group_ahead(group, session, &settings.topics)).await??;
            times_ahead = if is_ahead { times_ahead + 1 } else { 0 };
            compared_at = Instant::now();
        }
    }
}

/// Lets `brewctl inbox status` show why this receiver is not ready. A failure must not add to those reasons.
async fn store_problem(session: Session<'_>, problem: Option<&str>) {
    let sql = "update inbox_consumers set problem = inbox_text($2), problem_at = now() where consumer = $1";
    if let Err(error) = session.query(sql, &[(&problem.map(str::as_bytes), Type::BYTEA)]).await {
        tracing::debug!(%error, "failed to store the receiver's problem");
    }
}

/// Whether a member has committed an offset that it has not stored in this database. Ignores Kafka's errors.
pub(crate) async fn is_group_ahead(
    group: &Group,
    session: Session<'_>,
    topics: &[String],
) -> Result<bool, store::Error> {
    let mut logs = Vec::new();
    for topic in topics {
        let Ok(found) = group.survey(topic, None).await else { break };
        logs.extend(found);
    }

    let sql =
        "select topic, partition, next_offset from inbox_offsets where (consumer, consumer_group) = ($1, $1)";
    let rows = session.query(sql, &[]).await?;
    let stored = rows
        .iter()
        .map(|row| Ok((row.try_get("topic")?, row.try_get("partition")?, row.try_get("next_offset")?)));
    let stored = stored.collect::<Result<Offsets, store::Error>>()?;

    Ok(logs.iter().any(|(name, log)| {
        matches!(log.committed, GroupOffset::Tracked(offset) if offset > stored.get(&name.topic, name.partition))
    }))
}

fn record_gauges(consumer: &str, status: &ConsumerStatus) {
    let group = KeyValue::new("group", consumer.to_owned());
    let parked = status.needing_an_operator();
    for (state, count) in [("parked", parked), ("retrying", status.retrying), ("queued", status.queued)] {
        metrics::gauge(&catalogue::CONSUMER_WAITING)
            .record(count as f64, &[group.clone(), KeyValue::new("state", state)]);
    }

    let labels = [group];
    metrics::gauge(&catalogue::CONSUMER_OLDEST).record(status.oldest_age_ms as f64 / 1000.0, &labels);
    metrics::gauge(&catalogue::CONSUMER_PAUSED).record(status.is_paused.into(), &labels);
    metrics::gauge(&catalogue::CONSUMER_GAPS).record(status.gaps.len() as f64, &labels);
}
