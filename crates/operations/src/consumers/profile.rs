//! Finds out how a consumer reads Kafka, and whether it is stopped.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use inbox::{
    Session,
    watches::{self, Watch},
};
use messaging::{KafkaOptions, admin, group::Group};
use tokio::time::{Instant, sleep};

use crate::{Error, Result, error::Context, ranges::TIMEOUT};

/// A paused receiver finishes its requests before it leaves its group. A killed one stays for its session timeout.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const REGISTRATION: &str = "select topics, is_paused from inbox_consumers where consumer = $1";

const STORED_GROUPS: &str = "
    select consumer_group, array_agg(distinct topic) as topics from inbox_offsets where consumer = $1 group by 1";

/// The program that reads Kafka for a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Receiver {
        is_paused: bool,
    },
    /// Rust's `Consumer`.
    Library,
    OwnClient,
}

pub(crate) struct Profile {
    pub(crate) consumer: String,
    pub(crate) kind: Kind,
    pub(crate) group_name: String,
    pub(crate) group: Group,
    /// The consumer's topics that exist in Kafka, sorted.
    pub(crate) topics: Vec<String>,
    pub(crate) watch: Option<Watch>,
}

impl Profile {
    /// `group` is the operator's `--group`. It is an error if the inbox knows that the consumer has another one.
    pub(crate) async fn read(
        session: Session<'_>,
        kafka: &KafkaOptions,
        group: Option<&str>,
    ) -> Result<Self> {
        let consumer = session.consumer;
        let watch = watches::find(session).await?;

        let mut kind = Kind::OwnClient;
        let mut known = BTreeMap::<String, Vec<String>>::new();
        if let Some(row) = session.query(REGISTRATION, &[]).await?.first() {
            kind = Kind::Receiver { is_paused: row.try_get("is_paused")? };
            known.insert(consumer.to_owned(), row.try_get("topics")?);
        } else {
            for row in session.query(STORED_GROUPS, &[]).await? {
                kind = Kind::Library;
                known.insert(row.try_get("consumer_group")?, row.try_get("topics")?);
            }
        }
        if let Some(Watch { registration, .. }) = watch.as_ref().filter(|_| known.is_empty()) {
            known.insert(registration.group.clone(), registration.topics.clone());
        }

        let group_name = choose_group(consumer, group, &Vec::from_iter(known.keys().map(String::as_str)))?;
        let group = Group::new(kafka, &group_name)?;
        let existing = admin::topics(kafka, TIMEOUT).await?;
        let topics = match known.remove(&group_name) {
            Some(topics) => Vec::from_iter(BTreeSet::from_iter(topics)),
            None => Vec::from_iter(existing.keys().filter(|topic| !topic.starts_with("__")).cloned()),
        };

        // Only this request waits for the group's coordinator. It also fails for a topic that the ACLs hide.
        let is_known = kind != Kind::OwnClient || watch.is_some();
        let sample = if is_known { topics.as_slice() } else { &topics[..topics.len().min(1)] };
        let denied =
            format!("cannot read the offsets; check Describe on the group {group_name} and its topics");
        group.committed(sample).await.context(denied)?;

        let mut consumed = Vec::new();
        for topic in topics {
            let Some(count) = existing.get(&topic) else { continue };
            // An offset of 0 counts too, because a replay can leave it.
            if is_known || !group.offsets_of(&group_name, &topic, *count).await?.is_empty() {
                consumed.push(topic);
            }
        }
        Ok(Self { consumer: consumer.to_owned(), kind, group_name, group, topics: consumed, watch })
    }

    pub(crate) async fn has_members(&self) -> Result<bool> {
        Ok(self.group.has_members(&self.group_name).await?)
    }

    /// A paused receiver may have members, because they leave the group once a change has begun.
    pub(crate) async fn members_objection(&self) -> Result<Option<String>> {
        let Self { consumer, group_name, .. } = self;
        let remedy = match self.kind {
            Kind::Receiver { is_paused: true } => return Ok(None),
            Kind::Receiver { is_paused: false } => {
                format!("pause {consumer} with `brewctl inbox pause --of {consumer}`, or stop it")
            }
            Kind::Library | Kind::OwnClient => format!("stop {consumer}, and wait for its session timeout"),
        };
        Ok(self.has_members().await?.then(|| format!("the group {group_name} has members; {remedy}")))
    }

    /// Call this outside a transaction, and after the unfinished change is committed.
    pub(crate) async fn wait_until_empty(&self) -> Result<()> {
        let deadline = Instant::now() + LEAVE_TIMEOUT;
        while self.has_members().await? {
            if Instant::now() > deadline {
                return Err(Error::Unfinished(format!(
                    "the group {} still has members after {LEAVE_TIMEOUT:?}; stop them, and try again",
                    self.group_name
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

fn choose_group(consumer: &str, wanted: Option<&str>, known: &[&str]) -> Result<String> {
    match (wanted, known) {
        (_, []) => Ok(wanted.unwrap_or(consumer).to_owned()),
        (Some(name), _) if known.contains(&name) => Ok(name.to_owned()),
        (None, [only]) => Ok((*only).to_owned()),
        _ => Err(Error::Invalid(format!("--group of {consumer} must be one of: {}", known.join(", ")))),
    }
}
