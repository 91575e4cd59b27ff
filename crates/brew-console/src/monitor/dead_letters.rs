//! Keeps the unresolved dead letters of each topic. A topic is read again only if it has changed, or if an operator has
//! redriven or discarded one of its records.

use std::{collections::BTreeMap, sync::Arc};

use messaging::{Group, KafkaOptions, Offsets};
use operations::{
    Pool,
    actions::MAX_TARGETS,
    dead_letters::{Queue, Subscription},
    failures::{self, Failure},
};
use serde::Serialize;
use tokio_postgres::types::Type;
use utoipa::ToSchema;

use crate::problem::Result;

/// The maximum number of failures that are listed for each outbox and each dead letter topic.
pub(crate) const MAX_FAILURES: usize = MAX_TARGETS;

/// Fails quickly if the tables are locked, so that each sample does not leave one more session waiting for the lock.
const FAIL_IF_LOCKED: &str =
    "set local lock_timeout = '1s'; select from dead_letter_decisions, dead_letter_waits limit 0";
const DECISIONS: &str = "select count(*) from dead_letter_decisions where topic = $1";

/// The failures of one outbox or one dead letter topic.
#[derive(Clone, Default, Serialize, ToSchema)]
pub(crate) struct FailureList {
    /// The name of the outbox or of the dead letter topic.
    pub(crate) source: String,
    /// The number of failures, including those that are not listed.
    pub(crate) total: usize,
    /// The first 500 failures, in the order in which they should be redriven.
    pub(crate) failures: Vec<Failure>,
}

#[derive(PartialEq)]
struct Version {
    starts: Offsets,
    ends: Offsets,
    decisions: i64,
}

#[derive(Default)]
pub(super) struct Reader {
    pool: Pool,
    /// The key is a dead letter topic and the name of its consumer's database.
    known: BTreeMap<(String, String), (Version, Arc<FailureList>)>,
}

impl Reader {
    /// `client` only reads the topic's start and end offsets, so its consumer group does not matter.
    pub(super) async fn read(
        &mut self,
        subscription: &Subscription,
        client: &Group,
        kafka: &KafkaOptions,
    ) -> Result<Arc<FailureList>> {
        let (topic, database) = (subscription.dead_letter_topic(), &subscription.database);
        let topics = std::slice::from_ref(&topic);
        let (starts, ends) = tokio::try_join!(client.starts(topics), client.ends(topics))?;
        if starts == ends {
            return Ok(Arc::new(FailureList { source: topic, ..FailureList::default() }));
        }
        let inbox = self.pool.take(database).await?;
        inbox.batch_execute(FAIL_IF_LOCKED).await?;
        let decisions = inbox.query_typed_one(DECISIONS, &[(&topic, Type::TEXT)]).await?.try_get(0)?;
        self.pool.give_back(database, inbox);
        let (key, version) = ((topic.clone(), database.name.clone()), Version { starts, ends, decisions });
        if let Some((_, list)) = self.known.get(&key).filter(|(known, _)| *known == version) {
            return Ok(Arc::clone(list));
        }
        let queue = Queue::read_bounded(subscription, kafka).await?;
        let failures = failures::of_queue(&queue).take(MAX_FAILURES).collect();
        let list = Arc::new(FailureList { source: topic, total: queue.letters.len(), failures });
        self.known.insert(key, (version, Arc::clone(&list)));
        Ok(list)
    }
}
