//! Reports the partitions that maintenance has failed to create or to drop in time.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use opentelemetry::KeyValue;
use outbox::maintenance::{Overdue, overdue_partitions, store_overdue};
use telemetry::{catalogue, metrics};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};
use tokio_postgres::Client;

use crate::Setup;

/// The longest time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// After this time, overdue work is a problem whatever its cause. The alert `PartitionsAreOverdue` has the same limit.
const GRACE: Duration = Duration::from_secs(1800);

/// Checks after each run of maintenance, and also if no run ends.
pub(crate) async fn watch(setup: &Setup, has_run: &Notify) -> Infallible {
    let mut monitor = Monitor { setup, overdue_since: None, counts: BTreeMap::new() };
    loop {
        let _elapsed = timeout(CHECK_INTERVAL, has_run.notified()).await;
        if let Err(error) = Box::pin(setup.with_client(async |client| monitor.check(client).await)).await {
            let error = telemetry::chain(&error);
            tracing::warn!(source = setup.source.name, error, "failed to check for overdue partitions");
        }
    }
}

struct Monitor<'a> {
    setup: &'a Setup,
    overdue_since: Option<Instant>,
    /// The series that have ever had a value. Others do not exist, because a database can have thousands of outboxes.
    counts: BTreeMap<Labels, u32>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Labels {
    work: &'static str,
    cause: &'static str,
}

impl Monitor<'_> {
    async fn check(&mut self, client: &Client) -> Result<(), outbox::Error> {
        let mut overdue = overdue_partitions(client, self.setup.upkeep.for_outbox().retention).await?;
        self.record(&overdue);

        self.overdue_since = (!overdue.is_empty()).then(|| self.overdue_since.unwrap_or_else(Instant::now));
        let has_lasted = self.overdue_since.is_some_and(|since| since.elapsed() > GRACE);

        // Only the oldest partition is reported for each cause, to keep the stored findings small.
        overdue.sort_by_key(Labels::of);
        overdue.dedup_by_key(|partition| Labels::of(partition));
        let findings: Vec<_> = overdue.iter().map(|partition| partition.finding(has_lasted)).collect();
        store_overdue(client, &findings).await
    }

    fn record(&mut self, overdue: &[Overdue]) {
        self.counts.values_mut().for_each(|count| *count = 0);
        for partition in overdue {
            *self.counts.entry(Labels::of(partition)).or_default() += 1;
        }

        for (Labels { work, cause }, count) in &self.counts {
            let labels = [
                KeyValue::new("source", self.setup.source.name.clone()),
                KeyValue::new("work", *work),
                KeyValue::new("cause", *cause),
            ];
            metrics::gauge(&catalogue::OUTBOX_OVERDUE).record((*count).into(), &labels);
        }
    }
}

/// Resolves the alert of an outbox that no longer exists.
impl Drop for Monitor<'_> {
    fn drop(&mut self) {
        self.record(&[]);
    }
}

impl Labels {
    fn of(partition: &Overdue) -> Self {
        Self { work: partition.work(), cause: partition.cause() }
    }
}
