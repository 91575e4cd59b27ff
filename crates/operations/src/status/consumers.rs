//! Reads each consumer's lag and dead letters from Kafka. Also reads its waiting events, pause and gaps from its inbox.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::{Duration, Instant},
};

use inbox::{
    Session,
    changes::{StopReason, stop_reason},
};
use messaging::{KafkaOptions, admin};
use outbox::shell_word;

use super::{
    Finding, Outbox, dead_letters,
    followed::Followed,
    group::{Consumer, Coverage},
    lag, layouts,
    newcomers::{self, Newcomer},
    partitions::Budget,
    shop,
};
use crate::{
    Database, Databases, Pool, Result,
    advice::Advisor,
    consumers::{access::has_inbox, statuses::read_statuses},
    dead_letters::{Discovery, Subscription, consumed_topics, discover, topics},
    failures::FailureList,
    timed::{self, ReadError},
    watch::{start::PresumedStart, watches_in},
};

/// The list of consumers is refreshed after `DISCOVERY_PAUSE_FACTOR` times the duration of the last refresh, within
/// these limits.
const DISCOVERY_INTERVAL: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(40));
const DISCOVERY_PAUSE_FACTOR: u32 = 100;
/// Each database adds this much to the timeout, because its inbox is searched for consumers.
const TIMEOUT_PER_DATABASE: Duration = Duration::from_millis(200);
/// A search that times out continues in the next sample.
const NEWCOMERS_TIMEOUT: Duration = Duration::from_secs(5);
const TOPICS_TIMEOUT: Duration = Duration::from_secs(3);

/// One sample of all consumers.
#[derive(Default)]
pub struct Consumers {
    /// The consumers, in the order of their names.
    pub all: Vec<Consumer>,
    /// Each topic of each consumer, with or without a dead letter topic.
    pub subscriptions: Vec<Subscription>,
    /// One list for each dead letter topic that could be read.
    pub dead_letters: Vec<Arc<FailureList>>,
    /// The subscriptions whose dead letter topics have records.
    pub renewable: Vec<Subscription>,
    /// The consumers that have new dead letters and no known inbox, by name.
    pub newcomers: BTreeMap<String, Newcomer>,
    /// The inbox of each consumer that needs a checker.
    pub watched: BTreeMap<String, Database>,
    /// Whether a database that could not be searched may have more consumers.
    pub may_lack_consumers: bool,
    /// Why parts of the sample are unknown.
    pub problems: Vec<ReadError>,
    /// The database that has caused one of `problems`, or whose consumer has.
    pub(super) unread: Option<Database>,
    /// A database that has an inbox without consumers, and no outbox.
    pub(super) empty_inbox: Option<Database>,
    pub(super) shop_findings: Vec<Finding>,
    /// The outboxes' layouts are compared here, so that a Kafka outage cannot delay the outboxes' own samples.
    pub(super) layout_findings: Vec<Finding>,
    pub(super) layout_problem: Option<ReadError>,
}

/// Samples consumers repeatedly. It needs several samples to recognise a stopped consumer.
pub struct ConsumerReader<'a> {
    kafka: &'a KafkaOptions,
    advisor: &'a Advisor,
    is_hurried: bool,
    unread: Option<Database>,
    empty_inbox: Option<Database>,
    consumers: BTreeMap<String, Followed>,
    newcomers: newcomers::Reader,
    next_discovery: Option<Instant>,
    pool: Pool,
    dead_letters: dead_letters::Reader,
    layouts: layouts::Reader,
}

impl<'a> ConsumerReader<'a> {
    /// Connects later.
    pub fn new(kafka: &'a KafkaOptions, advisor: &'a Advisor) -> Self {
        Self {
            kafka,
            advisor,
            is_hurried: false,
            unread: None,
            empty_inbox: None,
            consumers: BTreeMap::new(),
            newcomers: newcomers::Reader::default(),
            next_discovery: None,
            pool: Pool::default(),
            dead_letters: dead_letters::Reader::default(),
            layouts: layouts::Reader::default(),
        }
    }

    /// Makes more requests to Kafka in order to judge sooner.
    pub(super) fn hurried(self) -> Self {
        Self { is_hurried: true, ..self }
    }

    pub(super) fn is_undecided_since(&self, time: Instant) -> bool {
        self.consumers.values().any(|followed| followed.is_undecided_since(time))
    }

    /// Takes one sample. The latest sample of the `outboxes` supplies the topics in which new consumers are sought.
    pub async fn read(&mut self, databases: &Databases, outboxes: &[Outbox]) -> Consumers {
        let mut layouts = std::mem::take(&mut self.layouts);
        let compare = layouts.read(outboxes, self.kafka, self.advisor);
        let (compared, mut found) = tokio::join!(compare, self.read_consumers(databases, outboxes));
        self.layouts = layouts;

        match compared {
            Ok(findings) => found.layout_findings = findings,
            // One outage of Kafka needs only one finding.
            Err(problem) => found.layout_problem = found.problems.is_empty().then_some(problem),
        }
        found
    }

    async fn read_consumers(&mut self, databases: &Databases, outboxes: &[Outbox]) -> Consumers {
        self.unread = None;
        let mut found = match self.read_groups(databases, outboxes).await {
            Ok(problems) => Consumers {
                problems,
                unread: self.unread.clone(),
                newcomers: self.newcomers.by_consumer(),
                empty_inbox: self.empty_inbox.clone(),
                ..Consumers::default()
            },
            Err(error) => {
                self.consumers.values_mut().for_each(|followed| followed.consumer.lag_history.record(None));
                let problem = ReadError::of("the consumer groups in Kafka", &error);
                return Consumers { problems: vec![problem], ..Consumers::default() };
            }
        };
        found.shop_findings = shop::read(&mut self.pool, databases, self.advisor).await;
        found.may_lack_consumers = self.next_discovery.is_none();
        found.subscriptions = self.consumers.values().flat_map(Followed::all_subscriptions).collect();

        for followed in self.consumers.values_mut() {
            let options =
                followed.database().map(|database| self.advisor.for_inbox(database)).unwrap_or_default();
            followed.consumer.options = format!(" --of {}{options}", shell_word(&followed.consumer.name));
            check_for_missing_events(followed, self.kafka, &mut found).await;

            let Followed { consumer, subscriptions, group, .. } = followed;
            consumer.lag_history.record(consumer.lag.map(|lag| lag as f64));
            consumer.dead_letters = (!subscriptions.is_empty()).then_some(0);
            let mut gaps = Vec::new();
            for subscription in subscriptions {
                let read = self.dead_letters.read(subscription, group, self.kafka, consumer.missing);
                match timed::read(&subscription.dead_letter_topic(), read).await {
                    Ok(dead_letters::Letters { unresolved, expired, has_records }) => {
                        consumer.dead_letters = consumer.dead_letters.map(|count| count + unresolved.total);
                        found.dead_letters.push(unresolved);
                        found.renewable.extend(has_records.then(|| subscription.clone()));
                        for letters in expired {
                            gaps.push((subscription.database.name.clone(), letters));
                        }
                    }
                    Err(problem) => {
                        consumer.dead_letters = None;
                        found.problems.push(problem);
                    }
                }
            }

            // Only the sample gets these gaps, because the checks take any status as a sign of stored offsets.
            let mut sample = consumer.clone();
            for (database, letters) in gaps {
                sample.statuses.entry(database).or_default().gaps.push(letters.to_string());
            }
            found.all.push(sample);
        }
        found
    }

    /// Finds the consumers, and reads their statuses and lags. Returns the errors of single sources.
    async fn read_groups(&mut self, databases: &Databases, outboxes: &[Outbox]) -> Result<Vec<ReadError>> {
        let limit = timed::TIMEOUT + TIMEOUT_PER_DATABASE * databases.all().len() as u32;
        let began = Instant::now();
        let mut problems = Vec::new();

        if self.next_discovery.is_none_or(|due| due <= began) {
            problems = timed::within(limit, self.discover(databases, outboxes)).await?;
            let (shortest, longest) = DISCOVERY_INTERVAL;
            let pause = (began.elapsed() * DISCOVERY_PAUSE_FACTOR).clamp(shortest, longest);
            // An incomplete discovery is repeated in the next sample, so its problems stay visible until they end.
            self.next_discovery = problems.is_empty().then_some(began + pause);
        }
        let renamed = self.renamed_names();
        let mut unread = self.read_inboxes(databases).await;
        // Until the next discovery, the old name would look like a consumer that has lost all its ids.
        if !self.renamed_names().is_subset(&renamed) {
            problems = timed::within(limit, self.discover(databases, outboxes)).await?;
            self.next_discovery.take_if(|_| !problems.is_empty());
            unread = self.read_inboxes(databases).await;
        }
        problems.extend(unread);
        problems.extend(timed::within(limit, self.read_lags()).await?);
        Ok(problems)
    }

    fn renamed_names(&self) -> BTreeSet<String> {
        let consumers = self.consumers.values().map(|followed| &followed.consumer);
        let renamed = consumers.filter(|one| matches!(one.stop_reason, Some(StopReason::Renamed { .. })));
        renamed.map(|consumer| consumer.name.clone()).collect()
    }

    /// Reads each inbox once, and returns an error for each unreadable one.
    async fn read_inboxes(&mut self, databases: &Databases) -> Vec<ReadError> {
        let mut inboxes = BTreeMap::new();
        for followed in self.consumers.values_mut() {
            followed.consumer.statuses.clear();
            followed.consumer.stop_reason = None;
            followed.is_watch_current = false;
            // The shop's consumers are known only by their subscriptions.
            let subscribed = followed.subscriptions.iter().map(|one| &one.database);
            inboxes.extend(subscribed.chain(&followed.inboxes).map(|one| (one.name.clone(), one.clone())));
        }

        let mut problems = Vec::new();
        for inbox in inboxes.values() {
            let subject = format!("the consumers in {}", inbox.name);
            if let Err(problem) = timed::read(&subject, self.read_inbox(databases, inbox)).await {
                problems.push(problem);
                self.unread = Some(inbox.clone());
            }
        }
        problems
    }

    async fn read_inbox(&mut self, databases: &Databases, inbox: &Database) -> Result<()> {
        let mut client = self.pool.take(inbox).await?;
        // The discovery has checked the schemas of all other inboxes, which can be hundreds of tenants.
        if databases.is_built_in(inbox) {
            has_inbox(&client).await?;
        }
        let mut statuses = read_statuses(&mut client).await?;
        self.pool.give_back(inbox, client);

        let watches = watches_in(&mut self.pool, inbox).await?;
        let client = self.pool.take(inbox).await?;

        for (name, followed) in &mut self.consumers {
            let status = statuses.remove(name);
            if matches!(followed.inboxes.as_slice(), [only] if only.name == inbox.name) {
                let watch = watches.iter().find(|watch| watch.registration.consumer == *name);
                followed.set_watch(watch.cloned(), self.kafka)?;
                followed.start = match status {
                    Some(_) => PresumedStart::Beginning,
                    None => PresumedStart::read(Session::new(&client, name), watch.is_some()).await?,
                };
            }
            if followed.consumer.stop_reason.is_none()
                && followed.inboxes.iter().any(|one| one.name == inbox.name)
            {
                followed.consumer.stop_reason = stop_reason(Session::new(&client, name)).await?;
            }
            followed.consumer.statuses.extend(status.map(|status| (inbox.name.clone(), status)));
        }
        self.pool.give_back(inbox, client);
        Ok(())
    }

    /// Returns the problems of the groups that Kafka's ACLs hide. They must not hide the other groups too.
    async fn read_lags(&mut self) -> Result<Vec<ReadError>> {
        let mut problems = Vec::new();
        let mut budget = Budget { is_hurried: self.is_hurried, is_spent: false };
        for followed in self.consumers.values_mut() {
            let read = lag::read(followed, self.kafka, &mut budget).await;
            if read.is_err() {
                self.unread = followed.database().cloned();
            }
            let consumer = &mut followed.consumer;
            consumer.is_refused = read.is_err();
            match read {
                Ok(()) => {}
                Err(error) if is_refusal(&error) => {
                    consumer.lag = None;
                    consumer.lag_by_topic.clear();
                    problems.push(ReadError::of(&format!("the group {}", consumer.group), &error));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(problems)
    }

    async fn discover(&mut self, databases: &Databases, outboxes: &[Outbox]) -> Result<Vec<ReadError>> {
        let kafka = self.kafka;
        let mut unowned = topics(kafka).await?;
        let Discovery { subscriptions, inboxes, former_names, errors, unread } =
            discover(databases, &unowned).await;
        self.unread = unread;
        unowned.retain(|topic| subscriptions.iter().all(|one| one.dead_letter_topic() != *topic));
        // A rename has resolved the dead letters of the old name.
        for name in &former_names {
            unowned.retain(|topic| !topic.ends_with(&events::topic::dead_letter("", name)));
        }
        // Nothing shows which topics the consumer of an empty inbox reads, so any dead letter can be its own.
        self.empty_inbox = None;
        if errors.is_empty() {
            self.empty_inbox = self.find_empty_inbox(databases, outboxes, &inboxes).await;
        }
        let published = outboxes.iter().flat_map(|outbox| &outbox.backlog).flat_map(|one| &one.topics);
        let subscribed = subscriptions.iter().map(|one| &one.topic);
        let known_topics: BTreeSet<String> = published.chain(subscribed).cloned().collect();
        let search = self.newcomers.read(kafka, unowned, self.empty_inbox.is_none().then_some(&known_topics));
        let searched = timed::within(NEWCOMERS_TIMEOUT, search).await;

        let names: BTreeSet<&String> = subscriptions
            .iter()
            .map(|one| &one.consumer)
            .chain(inboxes.iter().map(|(_, name)| name))
            .collect();
        // A consumer that was not found again may be in a database that is down. Its lag is still known from Kafka.
        self.consumers.retain(|name, _| !errors.is_empty() || names.contains(name));
        for name in names {
            let followed = match self.consumers.entry(name.clone()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(Followed::new(name, kafka)?),
            };
            followed.subscriptions =
                subscriptions.iter().filter(|one| one.consumer == *name).cloned().collect();
            // An inbox that is down still counts, or its events would seem to be missing from the others.
            let found =
                Vec::from_iter(inboxes.iter().filter(|(_, owner)| owner == name).map(|(inbox, _)| inbox));
            followed
                .inboxes
                .retain(|known| !errors.is_empty() && found.iter().all(|inbox| inbox.name != known.name));
            followed.inboxes.extend(found.into_iter().cloned());
            followed.consumer.topics = followed.subscriptions.iter().map(|one| one.topic.clone()).collect();
            // Only its committed offsets show the topics of a consumer without a dead letter topic.
            if followed.subscriptions.is_empty() {
                let all = Vec::from_iter(admin::topics(kafka, TOPICS_TIMEOUT).await?.into_keys());
                followed.consumer.topics = consumed_topics(kafka, name, &all).await?;
            }
        }
        Ok(errors
            .into_iter()
            .map(|error| ReadError::of("the list of consumers", &error))
            .chain(searched.err().map(|error| ReadError::of("the dead letters of new consumers", &error)))
            .collect())
    }

    async fn find_empty_inbox(
        &mut self,
        databases: &Databases,
        outboxes: &[Outbox],
        inboxes: &[(Database, String)],
    ) -> Option<Database> {
        let database = databases.all().iter().filter(|one| !databases.is_built_in(one)).find(|database| {
            outboxes.iter().all(|outbox| outbox.name != database.name)
                && inboxes.iter().all(|(inbox, _)| inbox.name != database.name)
        })?;

        // The database can also have an outbox that is not sampled yet. That sample reports any error.
        let client = self.pool.take(database).await.ok()?;
        let is_inbox_only = outbox::install::is_inbox_only(&client).await.ok()?;
        self.pool.give_back(database, client);
        is_inbox_only.then(|| database.clone())
    }
}

/// Whether Kafka has answered, but denies access to the group or to one of its topics.
fn is_refusal(error: &messaging::Error) -> bool {
    error.is_denial() || matches!(error, messaging::Error::Configuration { .. })
}

/// Sets the consumer's missing events and its coverage. Adds a watched consumer, or a problem, to `found`.
async fn check_for_missing_events(followed: &mut Followed, kafka: &KafkaOptions, found: &mut Consumers) {
    let Followed { consumer, inboxes, group, losses, is_watch_current, .. } = followed;
    let has_stored_offsets = !consumer.statuses.is_empty();

    match (inboxes.as_slice(), &consumer.watch) {
        ([inbox], Some(watch)) => {
            consumer.missing = watch.missing;
            match watch.unchecked() {
                Some(unchecked) => consumer.set_unchecked(unchecked.reason),
                None => consumer.coverage = Coverage::Complete,
            }
            found.watched.insert(consumer.name.clone(), inbox.clone());
            if !*is_watch_current {
                consumer.set_unchecked("its inbox cannot be read");
            }
        }
        ([_], None) if consumer.lag.is_none() && !has_stored_offsets => {
            consumer.set_unchecked(format!("Kafka shows no offsets of a group named {}", consumer.group));
        }
        ([inbox], None) => {
            let subject = format!("the inbox of {}", consumer.name);
            found
                .problems
                .extend(timed::read(&subject, losses.check(consumer, inbox, group, kafka)).await.err());
        }
        // The shop's consumers have no entry in `inboxes`, and always store their offsets.
        _ if inboxes.is_empty() || has_stored_offsets => consumer.coverage = Coverage::Complete,
        _ => {
            let names = Vec::from_iter(inboxes.iter().map(|inbox| inbox.name.as_str())).join(", ");
            consumer.set_unchecked(format!(
                "it has several inboxes ({names}), and an event can be in any of them; run `brewctl inbox retire` on \
                 each unused one"
            ));
        }
    }
}
