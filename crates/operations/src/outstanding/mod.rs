//! Finds the committed events that have not been applied yet, for `brewctl outbox wait`.
//!
//! An event moves from an outbox to Kafka and to a consumer, which may write a follow-up to an outbox. A check must not
//! miss an event that moves meanwhile, so its order matters:
//!
//! 1. Read the end offsets of the consumers' topics.
//! 2. Check that each consumer has applied everything before them. Its follow-ups are then committed.
//! 3. Check that no outbox has a due timer or an unpublished row. The follow-ups are then in Kafka.
//! 4. Check that the end offsets have not changed.

mod consumer;
mod obstacle;
mod skips;

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use inbox::{Session, changes::stop_reason, watches::Watch};
use messaging::{KafkaOptions, Offsets, admin, group::Group, reader::peek};
use outbox::{connector, kafka::unfinished_repartition, timers};

use self::{consumer::Consumer, obstacle::MAX_LISTED_FAILURES, skips::Skips};
use crate::{
    Database, Databases, Pool, Result,
    advice::Advisor,
    consumers::{
        Stop,
        access::require_migrated,
        awaiting_replay, consumer_statuses,
        group::group_offsets,
        names::{ConsumerNames, consumer_names},
        undo_advice,
    },
    dead_letters::{Queue, Subscription, consumed_topics},
    failures,
    watch::{cursors, start::PresumedStart, watches_in},
};

pub use obstacle::{NO_PROOF_ADVICE, Obstacle};

const KAFKA_TIMEOUT: Duration = Duration::from_secs(10);
const STORED_OFFSETS: &str = "
    select topic, partition, max(next_offset) as next_offset from inbox_offsets
     where consumer = $1 group by topic, partition";

/// A period in which the consumers had nothing to apply.
struct Idle {
    ends: Offsets,
    since: Instant,
}

/// Checks the outboxes and the inboxes of some databases repeatedly.
pub struct Outstanding<'a> {
    databases: &'a Databases,
    kafka: &'a KafkaOptions,
    advisor: Advisor,
    pool: Pool,
    /// Only reads end offsets, so it belongs to no real group.
    reader: Group,
    idle: Option<Idle>,
}

impl<'a> Outstanding<'a> {
    /// Connects later.
    pub fn new(databases: &'a Databases, kafka: &'a KafkaOptions, advisor: Advisor) -> Result<Self> {
        Ok(Self {
            databases,
            kafka,
            advisor,
            pool: Pool::default(),
            reader: Group::new(kafka, "brew-wait")?,
            idle: None,
        })
    }

    /// Returns no obstacle only if every event that was committed before the call is applied, with its follow-ups.
    pub async fn check(&mut self) -> Result<Vec<Obstacle>> {
        let consumers = self.find_consumers().await?;
        let topics: BTreeSet<String> = consumers.iter().flat_map(|one| one.topics.clone()).collect();
        let topics = Vec::from_iter(topics);
        let ends = self.reader.ends(&topics).await?;

        let mut obstacles = Vec::new();
        for consumer in &consumers {
            obstacles.extend(self.check_consumer(consumer, &ends).await?);
        }
        if consumers.is_empty() {
            let text = "no consumer is registered; start one, or name its database with --inbox-url";
            obstacles.push(Obstacle::passing(text.to_owned()));
        }

        let earlier = self.idle.take().filter(|idle| idle.ends == ends);
        if obstacles.is_empty() {
            self.idle = earlier.or_else(|| Some(Idle { ends: ends.clone(), since: Instant::now() }));
        }
        for database in self.databases.all() {
            obstacles.extend(self.check_outbox(database, &consumers).await?);
        }

        if obstacles.is_empty() && self.reader.ends(&topics).await? != ends {
            obstacles.push(Obstacle::passing("new events keep arriving".to_owned()));
        }
        if obstacles.is_empty() {
            for consumer in &consumers {
                obstacles.extend(self.check_dead_letters(consumer).await?);
            }
        }
        Ok(obstacles)
    }

    /// Describes the events that consumers may have skipped in unwatched topics. Only a registration shows whether a
    /// consumer ignores them on purpose. Call it after a check without obstacles.
    pub async fn warnings(&mut self) -> Result<Vec<String>> {
        let ends = self.idle.as_ref().map(|idle| idle.ends.clone()).unwrap_or_default();
        let mut warnings = Vec::new();
        for consumer in self.find_consumers().await?.iter().filter(|consumer| consumer.status.is_none()) {
            warnings.extend(self.skips(consumer, &ends).in_unwatched_topics().await?);
        }
        Ok(warnings)
    }

    fn skips<'s>(&'s mut self, consumer: &'s Consumer<'_>, ends: &'s Offsets) -> Skips<'s> {
        Skips { pool: &mut self.pool, kafka: self.kafka, reader: &self.reader, consumer, ends }
    }

    async fn find_consumers(&mut self) -> Result<Vec<Consumer<'a>>> {
        let mut consumers = Vec::new();
        for database in self.databases.all() {
            let mut client = self.pool.take(database).await?;
            let ConsumerNames { active: mut names, replayed, .. } = consumer_names(&mut client).await?;
            // A Rust consumer is in its inbox only after its first event.
            names.extend(self.databases.service_of(database));
            if !names.is_empty() {
                require_migrated(&client, database).await?;
            }
            self.pool.give_back(database, client);
            let mut statuses = consumer_statuses(&mut self.pool, database).await?;
            let watches = watches_in(&mut self.pool, database).await?;

            for name in names {
                let status = statuses.remove(&name);
                let topics = status.as_ref().map(|status| status.topics.clone()).unwrap_or_default();
                let watch = watches.iter().find(|watch| watch.registration.consumer == name);
                let options = self.advisor.for_consumer(&name, database);
                let was_replayed = replayed.contains(&name);
                let mut consumer =
                    Consumer { database, name, options, status, watch: watch.cloned(), topics, was_replayed };
                consumer.topics.extend(watch.iter().flat_map(|watch| watch.registration.topics.clone()));
                if !consumer.is_receiver() {
                    self.add_unregistered_topics(&mut consumer).await?;
                }
                consumers.push(consumer);
            }
        }
        Ok(consumers)
    }

    /// Only a receiver registers all its topics. Dead letter topics and committed offsets reveal another consumer's.
    async fn add_unregistered_topics(&self, consumer: &mut Consumer<'_>) -> Result<()> {
        let counts = admin::topics(self.kafka, KAFKA_TIMEOUT).await?;
        let all = Vec::from_iter(counts.keys().cloned());
        let has_dead_letters =
            |topic: &&String| all.contains(&events::topic::dead_letter(topic, &consumer.name));

        let mut topics = Vec::from_iter(all.iter().filter(has_dead_letters).cloned());
        let consumed = consumed_topics(self.kafka, consumer.group(), &all).await?;
        if consumer.status.is_none() {
            topics.extend(consumed);
            if consumer.was_replayed && consumer.watch.is_none() {
                let offsets = group_offsets(&self.reader, consumer.group(), &counts).await?;
                topics.extend(offsets.into_keys().map(|partition| partition.topic));
            }
        } else if topics.iter().any(|topic| !consumer.topics.contains(topic)) {
            // A retired topic has no stored offset, but keeps its dead letter topic and its offsets in Kafka.
            let group = self.reader.description(consumer.group()).await?;
            topics.retain(|topic| !(consumed.contains(topic) && group.omits(topic)));
        }

        // A watched group is judged by its watch, and by what its members read besides.
        if let Some(Watch { registration, .. }) = &consumer.watch
            && topics.iter().any(|topic| !registration.topics.contains(topic))
        {
            let assigned = self.reader.assigned_topics(&registration.group).await?;
            topics.retain(|topic| assigned.as_ref().is_none_or(|assigned| assigned.contains(topic)));
            topics.retain(|topic| !registration.ignored_topics.contains(topic));
        }

        consumer.topics.extend(topics);
        consumer.topics.sort();
        consumer.topics.dedup();
        Ok(())
    }

    async fn check_consumer(&mut self, consumer: &Consumer<'_>, ends: &Offsets) -> Result<Vec<Obstacle>> {
        let Consumer { database, name, options, .. } = consumer;
        if let Some(Stop { description, purpose, command, .. }) = self.find_stop(consumer).await? {
            return Ok(vec![Obstacle::lasting(format!(
                "{name}: {description}; to {purpose}, run `{command}`"
            ))]);
        }

        let mut obstacles = Vec::new();
        let if_unused = format!("if it is no longer used, run `brewctl inbox retire{options}`");
        if consumer.topics.is_empty() {
            obstacles.push(Obstacle::passing(format!("{name}: its group has no offsets; {if_unused}")));
        }

        for topic in self.unfinished_topics(consumer, ends).await? {
            let advice = match self.reader.description(consumer.group()).await {
                Ok(group) if group.omits(&topic) => {
                    format!("no member of its group reads that topic; see `brewctl inbox status{options}`")
                }
                Ok(group) if group.members.is_empty() => format!("start the consumer, or {if_unused}"),
                Ok(_) => "the consumer is running, so check that its handler answers".to_owned(),
                Err(error) => telemetry::chain(&error),
            };
            obstacles.push(Obstacle::passing(format!("{name}: has not finished reading {topic}; {advice}")));
        }

        if let Some(watch) = consumer.watch.as_ref().filter(|_| obstacles.is_empty()) {
            obstacles = self.skips(consumer, ends).in_watched_topics(watch).await?;
        }

        // The status is read again, because an offset also passes an event that is stored to wait.
        let Some(status) = consumer_statuses(&mut self.pool, database).await?.remove(name) else {
            return Ok(obstacles);
        };
        if status.is_paused && (!obstacles.is_empty() || status.waiting() > 0) {
            let client = self.pool.take(database).await?;
            let undo = undo_advice(awaiting_replay(Session::new(&client, name)).await?);
            self.pool.give_back(database, client);

            let undo = undo.map_or_default(|undo| format!("{undo}; then "));
            obstacles = vec![Obstacle::lasting(format!(
                "{name}: is paused; {undo}run `brewctl inbox resume{options}`"
            ))];
        }
        obstacles.extend(status.gaps.iter().map(|gap| Obstacle::of_gap(consumer, gap)));
        if status.waiting() > 0 {
            let failed =
                failures::waiting_failures(&mut self.pool, database, name, MAX_LISTED_FAILURES).await?;
            obstacles.extend(
                failed.iter().map(|failure| Obstacle::of_failure(name, failure, "inbox status", options)),
            );
            obstacles.push(Obstacle::passing(format!("{name}: {} waiting event(s)", status.waiting())));
        }
        Ok(obstacles)
    }

    async fn find_stop(&mut self, Consumer { database, name, .. }: &Consumer<'_>) -> Result<Option<Stop>> {
        let client = self.pool.take(database).await?;
        let reason = stop_reason(Session::new(&client, name)).await?;
        self.pool.give_back(database, client);
        Ok(reason.map(|reason| Stop::new(&reason, &self.advisor.for_inbox(database))))
    }

    async fn unfinished_topics(&mut self, consumer: &Consumer<'_>, ends: &Offsets) -> Result<Vec<String>> {
        let offsets = match consumer.status {
            Some(_) => self.stored_offsets(consumer).await?,
            None => self.committed_offsets(consumer).await?,
        };

        let mut unfinished = Vec::new();
        for topic in &consumer.topics {
            // An offset beyond the end belongs to an earlier topic of that name.
            let differs = ends
                .iter()
                .any(|(name, partition, end)| name == topic && offsets.get(name, partition) != end);
            // Only a receiver passes the transaction markers at a partition's end.
            if differs
                && (consumer.is_receiver() || peek(self.kafka, topic, &offsets, ends).await? != Some(false))
            {
                unfinished.push(topic.clone());
            }
        }
        Ok(unfinished)
    }

    /// Passes the records from before a watch, once an operator has accepted that the consumer does not read them.
    async fn committed_offsets(&mut self, consumer: &Consumer<'_>) -> Result<Offsets> {
        let group = Group::new(self.kafka, consumer.group())?;
        let committed = group.committed(&consumer.topics).await?.offsets;
        if consumer.watch.is_none() {
            return Ok(committed);
        }

        let client = self.pool.take(consumer.database).await?;
        let session = Session::new(&client, &consumer.name);
        let accepted = cursors::offsets_by(session, |cursor| cursor.offset.min(cursor.judged_from)).await?;
        self.pool.give_back(consumer.database, client);
        Ok(PresumedStart::Offsets(accepted).fill(&group, &consumer.topics, &committed).await?)
    }

    async fn stored_offsets(&mut self, consumer: &Consumer<'_>) -> Result<Offsets> {
        let client = self.pool.take(consumer.database).await?;
        let rows = Session::new(&client, &consumer.name).query(STORED_OFFSETS, &[]).await?;
        self.pool.give_back(consumer.database, client);

        rows.iter()
            .map(|row| Ok((row.try_get("topic")?, row.try_get("partition")?, row.try_get("next_offset")?)))
            .collect()
    }

    async fn check_outbox(
        &mut self,
        database: &Database,
        consumers: &[Consumer<'_>],
    ) -> Result<Vec<Obstacle>> {
        let name = format!("outbox {}", database.name);
        let options = self.advisor.for_outbox(database);
        let mut obstacles = Vec::new();
        let Some(mut client) = self.pool.take_outbox(database).await? else {
            if consumers.iter().all(|consumer| consumer.database.url != database.url) {
                obstacles.push(Obstacle::passing(format!("no consumer is registered in {}", database.name)));
            }
            return Ok(obstacles);
        };

        // The table is read last, because timers and a connector's stream can move events into it.
        if timers::outlook(&client).await?.lateness.is_some() {
            obstacles.push(Obstacle::passing(format!(
                "{name}: a timer is due; see `brewctl outbox timers{options}`"
            )));
        }
        let idle_seconds = self.idle.as_ref().map(|idle| idle.since.elapsed().as_secs_f64());
        if let Some(stream) = connector::status(&client).await? {
            if let Some(problem) = &stream.problem {
                obstacles.push(Obstacle::lasting(format!("{name}: {}: {problem}", stream.label())));
            } else if idle_seconds.is_none_or(|idle| stream.lag_seconds >= idle) {
                obstacles.push(Obstacle::passing(format!(
                    "{name}: the stream is {:.0} s behind",
                    stream.lag_seconds
                )));
            }
        }
        for bridge in outbox::bridge::bridges(&client).await? {
            let broken = |problem| format!("{name}: the bridge of {} is broken: {problem}", bridge.table);
            obstacles.extend(bridge.problem.as_ref().map(broken).map(Obstacle::lasting));
        }

        let gauges = outbox::admin::gauges(&mut client).await?;
        let repartition = if gauges.paused { unfinished_repartition(&client).await? } else { None };
        self.pool.give_back(database, client);
        let unpublished = gauges.pending + gauges.parked;
        if unpublished > 0 {
            let failed = failures::of_outbox(&mut self.pool, database, MAX_LISTED_FAILURES).await?;
            obstacles.extend(
                failed.iter().map(|failure| Obstacle::of_failure(&name, failure, "outbox parked", &options)),
            );
            obstacles.push(match gauges.paused {
                true if let Some(run) = repartition => Obstacle::passing(format!(
                    "{name}: is paused by a repartition; if that was killed, run `brewctl {}{}`",
                    run.subcommand(),
                    self.advisor.for_outboxes_with(database)
                )),
                true => Obstacle::lasting(format!("{name}: is paused; run `brewctl outbox resume{options}`")),
                false => Obstacle::passing(format!(
                    "{name}: {unpublished} unpublished row(s); see `brewctl doctor{options}`"
                )),
            });
        }
        Ok(obstacles)
    }

    /// A receiver's dead letters are waiting events too, unless version 1.2.0 wrote them.
    async fn check_dead_letters(&self, consumer: &Consumer<'_>) -> Result<Vec<Obstacle>> {
        let has_held_keys =
            consumer.status.as_ref().is_some_and(|status| status.keys_behind_dead_letters > 0);
        let mut obstacles = Vec::new();
        if consumer.is_receiver() && !has_held_keys {
            return Ok(obstacles);
        }

        let existing = crate::dead_letters::topics(self.kafka).await?;
        for topic in &consumer.topics {
            let subscription = Subscription::new(consumer.database, topic, &consumer.name);
            if !existing.contains(&subscription.dead_letter_topic()) {
                continue;
            }

            let mut queue = Queue::open(&subscription, self.kafka).await?;
            let mut listed = queue.select(|_| true);
            listed.truncate(MAX_LISTED_FAILURES);
            let letters = queue.load(&listed).await?;
            let describe =
                |failure| Obstacle::of_failure(&consumer.name, &failure, "dlq list", &consumer.options);
            obstacles.extend(failures::of_dead_letters(&queue, &letters).map(describe));
        }
        Ok(obstacles)
    }
}
