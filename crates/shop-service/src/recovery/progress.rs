//! Checks that events are flowing through the whole shop.
//!
//! By itself, order-service cannot distinguish an unresponsive payment provider from a stalled consumer or outbox in
//! another service. Each service that replies to order events therefore runs [`report`]. Once a second, the service
//! reports an offset for each partition of the orders topic. The report means that the service has consumed all events
//! below those offsets and has published its replies.
//!
//! A service sends a report by committing the offsets to the consumer group `brew.answered.<service>`. That group has
//! no members. Reports therefore need no topic of their own, and no consumer ever sees them. Each commit carries a
//! random id as its metadata, so that a reader can recognise a new report without comparing clocks.

use std::time::Duration;

use messaging::{Offsets, group::Group};
use sea_orm::DbErr;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::recovery::{Error, Participant, restore::Fence};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long [`Probe::round_trip`] waits for each of these to catch up: the service's own outbox, each other service,
/// and the service's own consumer. A bad event holds its offset for about 35 seconds, which can delay both the report
/// in progress and the next one. With less time, a trickle of bad events would make their orders pile up as backlog.
const STAGE_TIMEOUT: Duration = Duration::from_secs(80);
/// A consumer that has processed every record can still have committed offsets below the end offsets. To detect that
/// case, the wait for the consumer reads the gap between those offsets once every `READ_EVERY` polls.
const READ_EVERY: u64 = 10;

fn report_group(service: &Participant, name: &str) -> Result<Group, Error> {
    Ok(Group::new(&service.kafka, &format!("brew.answered.{name}"))?)
}

/// Reports the progress of `service` once a second. No report is sent while `is_backlogged` returns true, which means
/// that the service is behind with other work, such as calls to the payment provider.
pub async fn report<F>(service: Participant, is_backlogged: impl Fn() -> F) -> Result<(), Error>
where
    F: Future<Output = Result<bool, DbErr>>,
{
    let reports = report_group(&service, service.name)?;
    let mut stages = Stages::new(service)?;
    loop {
        sleep(REPORT_INTERVAL).await;
        let round = async {
            let consumed = stages.await_consumer().await?;
            if !is_backlogged().await? {
                stages.await_outbox().await?;
                reports.commit(consumed, Uuid::new_v4().to_string()).await?;
            }
            Ok::<_, Error>(())
        };
        if let Err(error) = round.await {
            tracing::warn!(error = telemetry::chain(&error), "cannot report progress; retrying");
        }
    }
}

/// Checks that a service's events reach its peers, and that the service applies the peers' replies. A peer is another
/// service that replies to those events.
pub struct Probe {
    stages: Stages,
    peers: Vec<(&'static str, Group)>,
}

impl Probe {
    /// Creates the Kafka clients that [`Self::round_trip`] needs. `peers` names the services that reply to the events
    /// of `service`.
    pub fn new(service: Participant, peers: &[&'static str]) -> Result<Self, Error> {
        let peers = peers
            .iter()
            .map(|name| Ok((*name, report_group(&service, name)?)))
            .collect::<Result<_, Error>>()?;
        Ok(Self { stages: Stages::new(service)?, peers })
    }

    /// Waits until the peer services have consumed every event that this service has written to its outbox so far. Then
    /// waits until this service has applied the replies that the peers have published by that time.
    ///
    /// # Errors
    /// Returns an error if Postgres or Kafka is unreachable, or if the database has not been compared with Kafka since
    /// its last restart or restore. Also returns an error if this service's outbox, its consumer or another service
    /// takes more than 80 seconds to catch up.
    pub async fn round_trip(&mut self) -> Result<(), Error> {
        wait_for("its own outbox", self.stages.await_outbox()).await?;
        let output = self.stages.service.output();
        let published = self.stages.group.ends(output).await?;
        let mut old_reports = Vec::new();
        for (_, peer) in &self.peers {
            old_reports.push(peer.committed(output).await?.metadata);
        }
        for ((name, peer), old_report) in self.peers.iter().zip(old_reports) {
            let answered = async {
                loop {
                    let report = peer.committed(output).await?;
                    if report.metadata != old_report && report.offsets.has_reached(&published) {
                        return Ok(());
                    }
                    sleep(POLL_INTERVAL).await;
                }
            };
            wait_for(name, answered).await?;
        }
        wait_for("its own consumer", self.stages.await_consumer()).await.map(drop)
    }
}

/// Awaits `wait`, and fails with [`Error::Stalled`] after [`STAGE_TIMEOUT`]. After such a failure, the next call of
/// [`Probe::round_trip`] starts over with new end offsets.
async fn wait_for<T>(stage: &'static str, wait: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::time::timeout(STAGE_TIMEOUT, wait).await.map_err(|_| Error::Stalled(stage))?
}

/// The two places where events can queue up in one service: its consumer group and its outbox.
struct Stages {
    service: Participant,
    group: Group,
    /// The offsets that the last [`Self::await_consumer`] call returned. The consumer has processed all records below
    /// them.
    consumed: Offsets,
}

impl Stages {
    fn new(service: Participant) -> Result<Self, Error> {
        let group = Group::new(&service.kafka, &service.consumer.group)?;
        Ok(Self { service, group, consumed: Offsets::default() })
    }

    /// Waits until the consumer has processed all records that are in its topics now. Returns the end offsets that it
    /// waited for.
    async fn await_consumer(&mut self) -> Result<Offsets, Error> {
        let topics = &self.service.consumer.topics;
        let ends = self.group.ends(topics).await?;
        for poll in 0_u64.. {
            let position = self.group.committed(topics).await?.offsets.zip(&self.consumed, i64::max);
            if position.has_reached(&ends)
                || (poll % READ_EVERY == 2
                    && !self.service.has_input_between(&self.group, &position, &ends).await?)
            {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.consumed.clone_from(&ends);
        Ok(ends)
    }

    /// Waits until all rows that are in the outbox now have been published or parked (set aside for an operator). After
    /// the wait, returns an error if the database has not been compared with Kafka since its last restart or restore.
    async fn await_outbox(&self) -> Result<(), Error> {
        let (db, started) = (&self.service.db, Instant::now());
        while database::with_timeout(outbox::admin::has_pending_older_than(db, started.elapsed())).await? {
            sleep(POLL_INTERVAL).await;
        }
        Ok(Fence::Required.check(db).await?)
    }
}
