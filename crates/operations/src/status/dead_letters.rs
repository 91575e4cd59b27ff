//! Keeps the unresolved dead letters of each topic. A topic is read again only if it has changed, or if an operator has
//! redriven or discarded one of its records.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use messaging::{KafkaOptions, Offsets, group::Group};
use tokio_postgres::types::Type;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    Error, Pool, Result,
    dead_letters::{ExpiredLetters, Queue, Subscription, batches},
    failures::{self, FailureList, MAX_FAILURES},
    timed,
};

const SCAN_TIMEOUT: Duration = Duration::from_secs(600);

/// Fails quickly if the tables are locked, so that each sample does not leave one more session waiting for the lock.
const FAIL_IF_LOCKED: &str =
    "set local lock_timeout = '1s'; select from dead_letter_decisions, dead_letter_waits limit 0";
const COUNTS: &str = "
    select (select count(*) from dead_letter_decisions where topic = $1) as decisions,
           (select count(distinct aggregate_id) from dead_letter_waits where consumer = $2) as held_keys";

/// The state of one dead letter topic.
pub(super) struct Letters {
    pub(super) unresolved: Arc<FailureList>,
    pub(super) expired: Vec<ExpiredLetters>,
    pub(super) has_records: bool,
}

#[derive(Clone, PartialEq)]
struct Version {
    starts: Offsets,
    ends: Offsets,
    decisions: i64,
    /// A dead letter can also be resolved by a late commit, which frees its key.
    held_keys: i64,
    /// A late commit also resolves a missing event.
    missing_events: usize,
}

#[derive(Default)]
pub(super) struct Reader {
    pool: Pool,
    /// The key is a dead letter topic and the name of its consumer's database.
    scans: BTreeMap<(String, String), Scan>,
    /// The gaps by the same key. Finding them sorts all decisions, so they are kept until the version changes.
    gaps: BTreeMap<(String, String), (Version, Vec<ExpiredLetters>)>,
}

/// One read of a topic. It has its own task, because a large topic takes longer than one sample waits.
struct Scan {
    version: Version,
    result: Shared<BoxFuture<'static, Result<Arc<FailureList>, String>>>,
}

impl Reader {
    /// `client` only reads the topic's start and end offsets, so its consumer group does not matter.
    pub(super) async fn read(
        &mut self,
        subscription: &Subscription,
        client: &Group,
        kafka: &KafkaOptions,
        missing_events: usize,
    ) -> Result<Letters> {
        let (topic, database) = (subscription.dead_letter_topic(), &subscription.database);
        let topics = std::slice::from_ref(&topic);
        let (starts, ends) = tokio::try_join!(client.starts(topics), client.ends(topics))?;
        let empty = Arc::new(FailureList { source: topic.clone(), ..FailureList::default() });
        if ends.iter().all(|(_, _, end)| end == 0) {
            return Ok(Letters { unresolved: empty, expired: Vec::new(), has_records: false });
        }

        let inbox = self.pool.take(database).await?;
        inbox.batch_execute(FAIL_IF_LOCKED).await?;
        let counts = inbox
            .query_typed_one(COUNTS, &[(&topic, Type::TEXT), (&subscription.consumer, Type::TEXT)])
            .await?;
        let key = (topic, database.name.clone());
        let version = Version {
            starts,
            ends,
            decisions: counts.try_get("decisions")?,
            held_keys: counts.try_get("held_keys")?,
            missing_events,
        };

        let expired = match self.gaps.remove(&key) {
            Some((known, expired)) if known == version => expired,
            _ => ExpiredLetters::before(&inbox, subscription, &version.starts).await?,
        };
        self.gaps.insert(key.clone(), (version.clone(), expired.clone()));
        self.pool.give_back(database, inbox);
        if version.starts == version.ends {
            return Ok(Letters { unresolved: empty, expired, has_records: false });
        }

        let is_usable =
            |scan: &Scan| scan.result.peek().is_none_or(|result| result.is_ok() && scan.version == version);
        let scan = self.scans.remove(&key).filter(is_usable).unwrap_or_else(|| {
            let read = timed::within(SCAN_TIMEOUT, list(subscription.clone(), kafka.clone()));
            let task = AbortOnDropHandle::new(tokio::spawn(read));
            let result =
                async { task.await? }.map(|read: Result<_>| read.map_err(|error| telemetry::chain(&error)));
            Scan { version, result: result.boxed().shared() }
        });
        let unresolved =
            self.scans.entry(key).or_insert(scan).result.clone().await.map_err(Error::Unfinished)?;
        Ok(Letters { unresolved, expired, has_records: true })
    }
}

async fn list(subscription: Subscription, kafka: KafkaOptions) -> Result<Arc<FailureList>> {
    let mut queue = Queue::open(&subscription, &kafka).await?;
    let mut total = 0;
    let listed = queue.select(|_| {
        total += 1;
        total <= MAX_FAILURES
    });
    let mut failures = Vec::new();
    for batch in Vec::from_iter(batches(&listed)) {
        let letters = queue.load(batch).await?;
        failures.extend(failures::of_dead_letters(&queue, &letters));
    }
    Ok(Arc::new(FailureList { source: queue.topic, consumer: None, total, failures }))
}
