//! Reads, binds and caches the layouts of one outbox. All its workers share the cache.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::try_join_all;
use messaging::{
    admin::TopicDescription,
    layout::{Layout, LayoutProblem},
    producer::Producer,
};
use outbox::kafka::{self, Binding, Problem, Stamp, StoredTopic};
use tokio::{
    sync::{Mutex, watch},
    task::{JoinError, JoinSet},
    time::{Instant, timeout_at},
};

use super::{restore_check::RestoreCheck, with_client};
use crate::{Setup, TurnError};

/// Batches wait this long for a [`RestoreCheck`]. Its topic's rows are then retried, so that other topics can flow.
const CHECK_WAIT: Duration = Duration::from_secs(1);
/// How often a stopped or unchecked topic is examined again, while it has rows to send.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

pub(super) type Route = Result<Arc<Layout>, LayoutProblem>;

#[derive(Default)]
pub(crate) struct Layouts {
    entries: watch::Sender<BTreeMap<String, Entry>>,
    /// The running [`RestoreCheck`]s. The lock also keeps several workers from reading and checking the same topic.
    checks: Mutex<JoinSet<()>>,
}

#[derive(Clone)]
struct Entry {
    /// The layout was read after this stamp. Only a batch with the same stamp may use it.
    stamp: Stamp,
    route: Route,
    status: Status,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Verified,
    ExpiresAt(Instant),
    CheckingSince(Instant),
}

impl Entry {
    fn stopped(stamp: &Stamp, problem: LayoutProblem) -> Self {
        let pause = if problem == LayoutProblem::PendingCheck { Duration::ZERO } else { RECHECK_INTERVAL };
        Self { stamp: stamp.clone(), route: Err(problem), status: Status::ExpiresAt(Instant::now() + pause) }
    }

    fn has_expired(&self) -> bool {
        matches!(self.status, Status::ExpiresAt(time) if time <= Instant::now())
    }

    fn is_contradicted_by(&self, producer: &Producer, topic: &str) -> bool {
        self.route.as_ref().is_ok_and(|layout| {
            producer.partitions(topic) < Some(layout.partitions)
                || producer.description(topic).is_some_and(|found| layout.is_of_deleted_topic(found))
        })
    }

    fn awaited_until(&self) -> Option<Instant> {
        match (&self.route, self.status) {
            (Err(LayoutProblem::PendingCheck), Status::CheckingSince(start)) => Some(start + CHECK_WAIT),
            _ => None,
        }
    }
}

impl Layouts {
    /// Describes a topic to which nothing is sent until an operator acts.
    pub(crate) fn stopped_topic(&self) -> Option<String> {
        self.entries.borrow().iter().find_map(|(topic, entry)| match &entry.route {
            Ok(_) | Err(LayoutProblem::PendingCheck) => None,
            Err(problem) => Some(format!("topic {topic} is stopped: {problem}")),
        })
    }

    pub(super) fn forget(&self, topic: &str) {
        self.entries.send_modify(|entries| drop(entries.remove(topic)));
    }

    /// A check that has panicked would leave its topic waiting for ever, so the panic must end the worker.
    fn reap_checks(&self) {
        let Ok(mut checks) = self.checks.try_lock() else { return };
        while let Some(ended) = checks.try_join_next() {
            if let Err(Ok(panic)) = ended.map_err(JoinError::try_into_panic) {
                std::panic::resume_unwind(panic);
            }
        }
    }

    fn get(&self, stamp: &Stamp, topic: &str) -> Option<Entry> {
        self.entries.borrow().get(topic).filter(|entry| entry.stamp == *stamp).cloned()
    }

    fn insert(&self, topic: &str, new: Entry) {
        self.entries.send_modify(|entries| {
            entries.retain(|_, entry| entry.stamp == new.stamp);
            entries.insert(topic.to_owned(), new);
        });
    }

    fn to_read<'t>(&self, stamp: &Stamp, producer: &Producer, topics: &BTreeSet<&'t str>) -> Vec<&'t str> {
        let is_due = |topic: &&str| {
            self.get(stamp, topic)
                .is_none_or(|entry| entry.has_expired() || entry.is_contradicted_by(producer, topic))
        };
        topics.iter().copied().filter(is_due).collect()
    }
}

/// Returns the routes of `topics`. A topic has none if it is missing, or if `stamp` is outdated.
pub(super) async fn routes(
    setup: &Setup,
    stamp: &Stamp,
    producer: &mut Producer,
    topics: &BTreeSet<&str>,
) -> Result<BTreeMap<String, Route>, TurnError> {
    let layouts = &setup.layouts;
    layouts.reap_checks();
    if !layouts.to_read(stamp, producer, topics).is_empty() {
        let mut checks = layouts.checks.lock().await;
        let due = layouts.to_read(stamp, producer, topics);
        if !due.is_empty() {
            Box::pin(read(setup, stamp, producer, &due, &mut checks)).await?;
        }
    }

    let mut changes = layouts.entries.subscribe();
    let mut routes = BTreeMap::new();
    for topic in topics {
        while let Some(until) = layouts.get(stamp, topic).and_then(|entry| entry.awaited_until())
            && timeout_at(until, changes.changed()).await.is_ok()
        {}
        routes.extend(layouts.get(stamp, topic).map(|entry| ((*topic).to_owned(), entry.route)));
    }
    Ok(routes)
}

async fn read(
    setup: &Setup,
    stamp: &Stamp,
    producer: &mut Producer,
    topics: &[&str],
    checks: &mut JoinSet<()>,
) -> Result<(), TurnError> {
    // Kafka is queried last, so that its answer is at least as new as the stored layouts.
    let rows = with_client(setup, async |client| {
        let client = &*client;
        let queries = Vec::from_iter(topics.iter().map(|topic| kafka::topic(client, topic)));
        try_join_all(queries).await
    })
    .await?;
    producer.describe_topics(topics, setup.options.connect_timeout()).await?;

    for (topic, row) in topics.iter().zip(rows) {
        let Some(found) = producer.description(topic) else { continue };
        match bind(setup, topic, row, found).await? {
            Some(stored) => verify(setup, stamp, topic, stored, found, checks).await?,
            None => setup.layouts.forget(topic),
        }
    }
    Ok(())
}

/// Stores the layout of a new or a recreated topic. Returns the stored layout, or `None` if the stamp is now outdated.
async fn bind(
    setup: &Setup,
    topic: &str,
    row: Option<StoredTopic>,
    found: TopicDescription,
) -> Result<Option<StoredTopic>, outbox::Error> {
    let partitioner = setup.kafka.partitioner().name();
    let new = Binding { topic_id: found.id, partitions: found.partitions, partitioner };
    match row {
        Some(old) if found.replaces(old.topic_id, old.partitions) => {
            let is_explicit = setup.kafka.explicit_partitioner().is_some();
            let new = if is_explicit { new } else { Binding { partitioner: &old.partitioner, ..new } };
            with_client(setup, async |client| kafka::rebind_topic(client, topic, old.topic_id, new).await)
                .await?;
            let source = &setup.source.name;
            tracing::info!(
                source,
                topic,
                partitions = found.partitions,
                "the topic was recreated; stored its layout"
            );
            Ok(None)
        }
        Some(stored) if stored.topic_id.is_some() || found.id.is_none() => Ok(Some(stored)),
        _ => {
            let stored =
                with_client(setup, async |client| kafka::bind_topic(client, topic, new).await).await?;
            // Another publisher may have come first, with newer or older metadata.
            Ok(Some(stored).filter(|stored| !found.replaces(stored.topic_id, stored.partitions)))
        }
    }
}

/// Compares a stored layout with the settings and with Kafka, and caches the result.
async fn verify(
    setup: &Setup,
    stamp: &Stamp,
    topic: &str,
    stored: StoredTopic,
    found: TopicDescription,
    checks: &mut JoinSet<()>,
) -> Result<(), outbox::Error> {
    let layout = match usable_layout(setup, &stored, found) {
        Ok(layout) => Arc::new(layout),
        Err(problem) => {
            setup.layouts.insert(topic, Entry::stopped(stamp, problem));
            return Ok(());
        }
    };

    if found.partitions == layout.partitions {
        if stored.problem.is_some() {
            with_client(setup, async |client| kafka::set_problem(client, topic, &stored, None).await).await?;
        }
        setup
            .layouts
            .insert(topic, Entry { stamp: stamp.clone(), route: Ok(layout), status: Status::Verified });
        return Ok(());
    }

    // An earlier result for this layout applies until the check has ended.
    let earlier = setup.layouts.get(stamp, topic);
    let route = match earlier.filter(|entry| entry.route.as_ref().ok().is_none_or(|same| *same == layout)) {
        Some(entry) if !entry.has_expired() => return Ok(()),
        Some(entry) => entry.route,
        None => Err(LayoutProblem::PendingCheck),
    };
    let entry = Entry { stamp: stamp.clone(), route, status: Status::CheckingSince(Instant::now()) };
    setup.layouts.insert(topic, entry.clone());

    let check = RestoreCheck { setup: setup.clone(), topic: topic.to_owned(), stored, layout };
    checks.spawn(complete(check, entry, found.partitions));
    Ok(())
}

fn usable_layout(
    setup: &Setup,
    stored: &StoredTopic,
    found: TopicDescription,
) -> Result<Layout, LayoutProblem> {
    let layout = Layout::from_stored(stored.topic_id, stored.partitions, &stored.partitioner, &stored.cuts)?;
    match setup.kafka.explicit_partitioner() {
        Some(configured) if configured != layout.partitioner => {
            Err(LayoutProblem::PartitionerConflict { configured, stored: layout.partitioner })
        }
        // A topic cannot lose partitions, so the broker's metadata is stale.
        _ if found.partitions < layout.partitions => Err(LayoutProblem::PendingCheck),
        _ => Ok(layout),
    }
}

/// Runs `check`, and replaces the `running` entry with the result. `found` is the topic's partition count in Kafka.
async fn complete(check: RestoreCheck, running: Entry, found: usize) {
    let RestoreCheck { setup, topic, layout, .. } = &check;
    let stamp = &running.stamp;
    let flowing = |status| Entry { stamp: stamp.clone(), route: Ok(Arc::clone(layout)), status };
    let next_check = || Status::ExpiresAt(Instant::now() + RECHECK_INTERVAL);

    let result = match check.run().await {
        Ok(None) => flowing(Status::Verified),
        Ok(Some(Problem::Unchecked)) => flowing(next_check()),
        Ok(Some(Problem::Restored)) => Entry::stopped(
            stamp,
            LayoutProblem::Restored { topic: topic.clone(), stored: layout.partitions, found },
        ),
        Err(error) => {
            let error = database::reason(&error).to_string();
            setup.log.failed("failed to check a topic's added partitions; retrying", &error, None);
            Entry { status: Status::ExpiresAt(Instant::now()), ..running.clone() }
        }
    };
    setup.layouts.entries.send_modify(|entries| {
        if let Some(entry) = entries.get_mut(topic)
            && (&entry.stamp, entry.status) == (stamp, running.status)
        {
            *entry = result;
        }
    });
}
