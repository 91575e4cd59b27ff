//! Checks a consumer program, in any language, against the rules in `docs/outbox/consumers.md`.
//!
//! All records have the same key, so they share one partition. When a record has taken effect, the test therefore knows
//! that the consumer has handled all earlier records.
//!
//! The test kills the program twice, each time while it is processing an event. Locks make the program wait at a known
//! point, so every run kills it at the same place. The first kill happens while the program waits for a table lock. For
//! the second, the test inserts a conflicting inbox row and does not commit it, so the program's own inbox insert
//! waits.
//!
//! Last, the test cancels the program's statements for a while. Many Kafka clients give up on the record meanwhile.

mod handler;
mod program;
mod records;

use std::{process::ExitCode, time::Duration};

use anyhow::Context;
use local_dev::{interrupt::Interrupt, spring::spring_variables};
use telemetry::output::note;
use tokio::time::{Instant, sleep};
use tokio_postgres::{Client, types::Type};
use uuid::Uuid;

use super::check::{Check, report};
use crate::selection::Target;
use handler::Handler;
use program::{Program, STEP_TIMEOUT};
use records::{Event, Topic};

/// How long the test leaves the program blocked on the table lock before killing it. This exceeds Kafka's auto-commit
/// interval of five seconds. A consumer that wrongly uses auto-commit therefore commits the offset of an event that it
/// has not applied, and fails the test.
const AUTO_COMMIT_WAIT: Duration = Duration::from_secs(6);
/// How long the program's transactions fail. This outlasts the default retries of the common frameworks.
const FAULT_DURATION: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const BLOCKED_SESSIONS: &str =
    "from pg_stat_activity where $1 = any (pg_blocking_pids(pid)) and backend_type = 'client backend'";

const TOKEN: &str = "BREW__HANDLER__TOKEN";

const WRONG_KEY: &str = "deduplicate on the header event-id, not on outbox-id";
const WRONG_SELECTION: &str = "pass every id to inbox_accept_batch, and apply exactly those that it returns";
const WRONG_ERROR_HANDLING: &str =
    "after an error, retry the record or write a dead letter, instead of committing its offset";
const WRONG_TRANSACTION: &str =
    "accept the id and apply the event in one transaction, and commit the offset or answer after it";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The consumer's own URL of its database, without Brew's ?schema=. The command gets it in DATABASE_URL.
    #[arg(long, env = "DATABASE_URL", hide_env_values = true)]
    url: String,
    /// The table in which the consumer stores its effects. The self-test locks it.
    #[arg(long)]
    table: String,
    /// A query that returns how often the event with the marker $1 has taken effect.
    #[arg(long, value_name = "SQL")]
    count: String,
    /// Each event's payload. {id} stands for the event's marker, which is a UUID.
    #[arg(long, default_value = r#"{"type":"selftest","id":"{id}"}"#)]
    payload: String,
    /// The topic, which the command gets in KAFKA_TOPIC. The default is a temporary topic.
    #[arg(long)]
    topic: Option<String>,
    /// The consumer's name, which the command gets in CONSUMER_NAME. The default is a new name.
    #[arg(long)]
    consumer: Option<String>,
    /// Test a handler for inbox-receiver at this URL. This needs no Kafka, and no command if the handler is running.
    #[arg(long, value_name = "URL", conflicts_with = "topic")]
    handler: Option<String>,
    /// Post CloudEvents batches to the handler, as inbox-receiver --batch does.
    #[arg(long, requires = "handler", conflicts_with = "topic")]
    batch: bool,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
    /// The consumer to test, after `--`. It must run until it is killed.
    #[arg(last = true, required_unless_present = "handler")]
    command: Vec<String>,
}

pub(crate) async fn run(args: &Args, target: &Target) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(args.payload.contains("{id}"), "--payload must contain {{id}}");
    let interrupt = Interrupt::listen()?;
    let client = operations::connect(&args.url).await.context("failed to connect to --url")?;
    let table = client.query_typed_one("select $1::regclass::text", &[(&args.table, Type::TEXT)]).await;
    let table: String = table.context("--table")?.try_get(0)?;
    if args.handler.is_some() {
        let inboxes = client.query_typed("select from pg_proc where proname = 'inbox_accept'", &[]).await?;
        let fix = "outbox-publisher migrate --inbox --no-outbox";
        anyhow::ensure!(!inboxes.is_empty(), "the database has no inbox; run: {fix}");
    }
    let new_name = format!("selftest-{}", Uuid::new_v4().simple());
    let consumer = args.consumer.as_deref().unwrap_or(&new_name);
    let run = async |channel: Channel<'_>, variables: &[(&str, &str)]| {
        let variables =
            [&[("DATABASE_URL", args.url.as_str()), ("CONSUMER_NAME", consumer)], variables].concat();
        let mut test = Test { args, client, channel, program: Program::new(&args.command, &variables) };
        interrupt.run_until_signal(test.run(&table)).await
    };
    let checks = if let Some(url) = &args.handler {
        let token = std::env::var(TOKEN).unwrap_or_else(|_| Uuid::new_v4().simple().to_string());
        let handler = Handler::new(url, &token, &args.payload, args.batch)?;
        let variables = [(TOKEN, token.as_str())];
        tokio::select! {
            checks = run(Channel::Http(&handler), &variables) => checks?,
            error = handler.post_all() => return Err(error),
        }
    } else {
        let kafka = target.kafka(false)?;
        let topic =
            Topic::create(&kafka, args.topic.as_deref().unwrap_or(&new_name), consumer, &args.payload)
                .await?;
        let spring = spring_variables(&args.url, &kafka.brokers);
        let mut variables = vec![("KAFKA_BROKERS", kafka.brokers.as_str()), ("KAFKA_TOPIC", &topic.name)];
        variables.extend(spring.iter().map(|(name, value)| (*name, value.as_str())));

        let checks = run(Channel::Kafka(&topic), &variables).await;
        if args.topic.is_none() {
            topic.delete().await?;
        }
        checks?
    };
    report(&checks, args.json)
}

struct Test<'a> {
    args: &'a Args,
    client: Client,
    channel: Channel<'a>,
    program: Program,
}

/// How the events reach the consumer.
enum Channel<'a> {
    Kafka(&'a Topic),
    Http(&'a Handler),
}

impl Channel<'_> {
    async fn send(&self, events: &[&Event]) -> anyhow::Result<()> {
        match self {
            Self::Kafka(topic) => topic.send(events).await?,
            Self::Http(handler) => handler.send(events),
        }
        Ok(())
    }
}

/// A session whose open transaction blocks the program.
struct Lock {
    holder: Client,
    pid: i32,
}

/// The reason why the program did not complete a step.
type Stalled = String;

impl Test<'_> {
    async fn run(&mut self, table: &str) -> anyhow::Result<Vec<Check>> {
        // `third` has the same source and outbox id as `first`. This simulates a restored database, which reuses outbox
        // ids.
        let [repeated, first, second, third] = [("shop", 1), ("shop", 2), ("warehouse", 2), ("shop", 2)]
            .map(|(source, id)| Event::new(source, id));
        self.effects(&repeated).await?;
        self.program.start()?;
        self.channel.send(&[&repeated, &repeated, &first, &second, &third, &repeated]).await?;
        if let Err(why) = self.catch_up(3).await? {
            return Ok(vec![Check::new("an event takes effect", Err(why))]);
        }
        let mut checks = vec![
            self.once("equal outbox ids are different events", &[&first, &second, &third], WRONG_KEY).await?,
        ];

        self.channel.send(&[&Event::unreadable("shop", 4)]).await?;
        let passed = self.catch_up(5).await?;
        let is_stalled = passed.is_err();
        let fate = match self.channel {
            Channel::Kafka(topic) => Ok(topic.describe_dead_letters().await?),
            Channel::Http(handler) => handler.describe_unreadable(),
        };
        checks.push(Check::new("an unreadable record is passed", passed.and(fate)));
        if is_stalled {
            return Ok(checks);
        }

        // To block the consumer's inbox insert, the test inserts a row for the same event and does not commit it.
        // Locking the inbox table instead would need privileges that the consumer's role may lack.
        let (inbox, [before_effect, before_inbox]) =
            (self.inbox_table(&repeated).await?, [10, 12].map(|id| Event::new("shop", id)));
        let is_handler = matches!(self.channel, Channel::Http(_));
        if is_handler && inbox.is_none() {
            let fix = match self.args.batch {
                true => {
                    "call inbox_accept_batch with each event's id, or inbox-receiver waits for every event"
                }
                false => "call inbox_accept with the header ce-id, or inbox-receiver waits for every event",
            };
            checks.push(Check::new("the id is in the inbox", Err(fix.to_owned())));
            return Ok(checks);
        }
        let take_id = inbox.map(|inbox| {
            format!(
                "insert into {inbox} (outbox_id, source, event_id, consumer)
                 select case outbox_id when 0 then 0 else {} end, source, '{}', consumer
                   from {inbox} where outbox_id in (0, 1) and event_id = '{}'",
                before_inbox.outbox_id, before_inbox.id, repeated.id
            )
        });
        let lock_table = Some(format!("lock table {table} in exclusive mode"));
        let commit_wait = if is_handler { Duration::ZERO } else { AUTO_COMMIT_WAIT };
        for (name, event, lock, wait) in [
            ("a crash before the effect", before_effect, lock_table, commit_wait),
            ("a crash before the inbox insert", before_inbox, take_id, Duration::ZERO),
        ] {
            let Some(lock) = lock else {
                note(format_args!("not tested, because the consumer does not use Brew's inbox: {name}"));
                continue;
            };
            note(format_args!("testing {name} ..."));
            let mut recovered = self.crash_during(&event, &lock, wait).await?;
            if recovered.is_ok() {
                self.channel.send(&[&repeated]).await?;
                recovered = self.catch_up(event.outbox_id + 1).await?;
            }
            match recovered {
                Ok(()) => checks.push(self.once(name, &[&event], WRONG_TRANSACTION).await?),
                Err(why) => return Ok(checks.into_iter().chain([Check::new(name, Err(why))]).collect()),
            }
        }
        checks.push(
            self.once("duplicates are skipped", &[&repeated], "call inbox_accept for each record").await?,
        );

        if let Channel::Kafka(topic) = self.channel {
            checks.push(self.check_database_fault(topic, table).await?);
        }
        if let Channel::Http(handler) = self.channel
            && self.args.batch
        {
            checks.push(self.check_mixed_batch(handler).await?);
            // A request that the handler keeps refusing would block the next check.
            if checks.last().is_some_and(Check::passed) {
                checks.push(self.check_failed_batch(handler).await?);
            }
        }
        Ok(checks)
    }

    async fn check_database_fault(&mut self, topic: &Topic, table: &str) -> anyhow::Result<Check> {
        let name = "a database fault loses no event";
        note("testing a database fault ...");
        let event = Event::new("shop", 14);
        let lock = match self.block_on(&event, &format!("lock table {table} in exclusive mode")).await? {
            Ok(lock) => lock,
            Err(why) => return Ok(Check::new(name, Err(why))),
        };

        // A consumer may exit after an error, because its supervisor starts it again.
        self.program.is_supervised = true;
        let cancel = format!("select pg_cancel_backend(pid) {BLOCKED_SESSIONS}");
        let until = Instant::now() + FAULT_DURATION;
        while Instant::now() < until {
            self.client
                .query(&cancel, &[&lock.pid])
                .await
                .context("failed to cancel the consumer's statement")?;
            self.program.exit_status()?;
            sleep(POLL_INTERVAL).await;
        }
        lock.holder.batch_execute("rollback").await?;

        if let Err(why) = self.catch_up(15).await? {
            return Ok(Check::new(name, Err(why)));
        }
        if self.effects(&event).await? == 0 && topic.has_dead_letter(&event).await? {
            return Ok(Check::new(
                name,
                Ok("it became a dead letter that `brewctl dlq` can redrive".to_owned()),
            ));
        }
        self.once(name, &[&event], WRONG_ERROR_HANDLING).await
    }

    async fn check_mixed_batch(&mut self, handler: &Handler) -> anyhow::Result<Check> {
        let name = "a batch mixes applied and new events";
        let [first, applied, last] = [20, 21, 22].map(|id| Event::new("shop", id));
        let batch = [&first, &applied, &last];

        handler.send(&[&applied]);
        handler.send_batch(&batch);
        // The repetition exposes a handler that has stored only some of the ids.
        handler.send_batch(&batch);

        match self.catch_up(23).await? {
            Ok(()) => self.once(name, &batch, WRONG_SELECTION).await,
            Err(why) => Ok(Check::new(name, Err(why))),
        }
    }

    /// The handler may commit any part of a batch, but never an id without its effect.
    async fn check_failed_batch(&mut self, handler: &Handler) -> anyhow::Result<Check> {
        let name = "a failed batch loses no event";
        let [first, last] = [30, 32].map(|id| Event::new("shop", id));

        handler.send_batch(&[&first, &Event::unreadable("shop", 31), &last]);
        handler.send(&[&first, &last]);

        match self.catch_up(33).await? {
            Ok(()) => self.once(name, &[&first, &last], "roll back the batch if an event fails").await,
            Err(why) => Ok(Check::new(name, Err(why))),
        }
    }

    async fn effects(&self, event: &Event) -> anyhow::Result<i64> {
        // The newline stops a trailing `--` comment in the user's query from hiding the closing parenthesis. Postgres
        // infers the type of $1, such as text or uuid.
        let query = format!("select ({}\n)::bigint", self.args.count.trim_end().trim_end_matches(';'));
        let statement = self.client.prepare(&query).await.context("--count")?;
        let row = match statement.params() {
            [Type::UUID] => self.client.query_one(&statement, &[&event.marker]).await,
            _ => self.client.query_one(&statement, &[&event.marker.to_string()]).await,
        };
        Ok(row.context("--count must take the marker as $1")?.try_get::<_, Option<i64>>(0)?.unwrap_or(0))
    }

    /// Checks that each of `events` has taken effect exactly once.
    async fn once(&self, name: &'static str, events: &[&Event], fix: &str) -> anyhow::Result<Check> {
        for event in events {
            let count = self.effects(event).await?;
            if count != 1 {
                return Ok(Check::new(name, Err(format!("an event took effect {count} times: {fix}"))));
            }
        }
        Ok(Check::new(name, Ok("took effect once".to_owned())))
    }

    /// Sends a new event with the outbox id `id`, and waits until it has taken effect.
    async fn catch_up(&mut self, id: i64) -> anyhow::Result<Result<(), Stalled>> {
        let last = Event::new("shop", id);
        self.channel.send(&[&last]).await?;
        self.wait_for("apply the next event", async |test| Ok(test.effects(&last).await? > 0)).await
    }

    /// Returns the name of Brew's inbox table, if the consumer has stored `event` there.
    async fn inbox_table(&self, event: &Event) -> anyhow::Result<Option<String>> {
        let tables = "select oid::regclass::text from pg_class
                       where relname = 'processed_outbox_ids' and has_table_privilege(oid, 'select')
                         and has_schema_privilege(relnamespace, 'usage')";
        for row in self.client.query(tables, &[]).await? {
            let table: String = row.try_get(0)?;
            let stored = format!("select from {table} where outbox_id in (0, 1) and event_id = $1");
            if !self.client.query(&stored, &[&event.id]).await?.is_empty() {
                return Ok(Some(table));
            }
        }
        Ok(None)
    }

    /// Takes a lock by running the SQL in `lock`, sends `event`, and waits until the program blocks on that lock.
    async fn block_on(&mut self, event: &Event, lock: &str) -> anyhow::Result<Result<Lock, Stalled>> {
        let holder = operations::connect(&self.args.url).await?;
        let pid: i32 = holder.query_one("select pg_backend_pid()", &[]).await?.try_get(0)?;
        let lock = format!("begin; set local lock_timeout = '30s'; {lock}");
        holder
            .batch_execute(&lock)
            .await
            .context("failed to take the lock; the role needs UPDATE or DELETE on --table")?;
        self.channel.send(&[event]).await?;

        let blocked = format!("select {BLOCKED_SESSIONS}");
        let is_blocked = async |test: &Self| Ok(!test.client.query(&blocked, &[&pid]).await?.is_empty());
        Ok(self.wait_for("write to the locked table", is_blocked).await?.map(|()| Lock { holder, pid }))
    }

    /// Lets the program block on `lock` for the duration `wait`, then kills and restarts the program.
    async fn crash_during(
        &mut self,
        event: &Event,
        lock: &str,
        wait: Duration,
    ) -> anyhow::Result<Result<(), Stalled>> {
        let Lock { holder, pid } = match self.block_on(event, lock).await? {
            Ok(lock) => lock,
            Err(why) => return Ok(Err(why)),
        };

        sleep(wait).await;
        self.program.kill().await?;
        // Terminate the program's blocked Postgres sessions too. Otherwise a statement in autocommit mode would still
        // complete after the program was killed.
        let end = format!("select pg_terminate_backend(pid, 10000) {BLOCKED_SESSIONS}");
        self.client.query(&end, &[&pid]).await.context("failed to end the consumer's sessions")?;
        holder.batch_execute("rollback").await?;
        self.program.start().map(Ok)
    }

    /// Polls `condition` until it holds, the program exits or [`STEP_TIMEOUT`] has passed.
    async fn wait_for(
        &mut self,
        action: &str,
        condition: impl AsyncFn(&Self) -> anyhow::Result<bool>,
    ) -> anyhow::Result<Result<(), Stalled>> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while !condition(self).await? {
            if let Some(status) = self.program.exit_status()? {
                return Ok(Err(format!("the consumer ended with {status} before it could {action}")));
            }
            if let Channel::Http(handler) = self.channel
                && let Some(status) = handler.settled_status()
            {
                return Ok(Err(format!(
                    "the handler answered {status}, but did not {action}: check that it commits, that it uses the \
                     database in --url, and that --table and --count name its effects"
                )));
            }
            if Instant::now() > deadline {
                return Ok(Err(format!("the consumer did not {action} within {STEP_TIMEOUT:?}")));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(Ok(()))
    }
}
