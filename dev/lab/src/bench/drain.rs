//! How fast a publisher works off what has piled up, and at what cost.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use messaging::{Ends, Received};
use nix::sys::signal::Signal;
use serde::Serialize;
use tokio_postgres::Client;

use crate::output::note;

use super::{
    Args,
    ground::{Ground, Part, READ_TIMEOUT, TIMEOUT},
    judge::{Check, Judge},
    meter::{Meter, Span, wait_for_quiet, wal_position},
    running::{Running, make_outbox, signal},
    seed::fill,
};

/// Rows a transaction of those that write what is to be drained.
const ROWS: usize = 10;

/// Between two looks at the topic.
const LOOK: Duration = Duration::from_millis(20);
/// Between two points of a plot.
const SAMPLE: Duration = Duration::from_millis(100);
/// A topic that has not grown for so long will not grow; what is missing is then counted as lost.
const STALLED: Duration = Duration::from_secs(30);
/// For the marks of the last batch, which come after its records.
const LAST_MARKS: Duration = Duration::from_millis(100);

/// How many events were there, how long after the begin.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Sample {
    pub(crate) seconds: f64,
    pub(crate) events: i64,
}

/// One drain.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Round {
    pub(crate) span: Span,
    /// What the log of Postgres grew by when the events were written, in bytes.
    pub(crate) insert_wal_bytes: i64,
    pub(crate) samples: Vec<Sample>,
}

/// All drains.
#[derive(Debug, Serialize)]
pub(crate) struct Drained {
    pub(crate) rounds: Vec<Round>,
    /// The most memory that the publisher has had resident.
    pub(crate) resident_mb: f64,
}

impl Drained {
    pub(crate) fn spans(&self) -> Vec<Span> {
        self.rounds.iter().map(|round| round.span.clone()).collect()
    }
}

/// A publisher, halted but while it drains, with its outbox and its topic.
pub(crate) struct Drain<'g> {
    ground: &'g Ground,
    part: Part,
    publisher: Running,
    client: Client,
    topic: String,
    ends: Ends,
    written: u64,
    rounds: Vec<Round>,
}

impl<'g> Drain<'g> {
    /// Starts a publisher with these settings more and lets it work off `warmup` events.
    pub(crate) async fn open(
        ground: &'g Ground,
        part: Part,
        settings: &[(&str, String)],
        warmup: u64,
    ) -> anyhow::Result<Self> {
        let client = make_outbox(ground, part).await?;
        let topic = ground.topic(part).await?;
        let ends = Ends::of(&ground.kafka()?, &topic, TIMEOUT).await?;
        let settings = [&of_mode(part), settings].concat();
        let mut publisher = Running::publisher(ground, part, &settings)?;
        warm_up(ground, part, &ends, warmup, &mut publisher, &client).await?;
        let drain =
            Self { ground, part, publisher, client, topic, ends, written: warmup, rounds: Vec::new() };
        drain.halt().await?;
        Ok(drain)
    }

    /// With what sends it the log, which else would have the first of it ready.
    async fn halt(&self) -> anyhow::Result<()> {
        self.publisher.halt()?;
        self.sender(Signal::SIGSTOP).await
    }

    async fn go_on(&self) -> anyhow::Result<()> {
        self.sender(Signal::SIGCONT).await?;
        self.publisher.go_on()
    }

    /// Signals the server's process that sends the log, if there is one and it is ours.
    async fn sender(&self, what: Signal) -> anyhow::Result<()> {
        if self.part != Part::Cdc || self.ground.postgres_pid().is_err() {
            return Ok(());
        }
        let sql = "select active_pid from pg_replication_slots where database = current_database()";
        match self.client.query_one(sql, &[]).await?.try_get(0)? {
            Some(pid) => signal(pid, what),
            None => Ok(()),
        }
    }

    /// Writes events while the publisher is halted, lets it go on, and measures until all are in the topic. Returns
    /// whether all came.
    pub(crate) async fn round(&mut self, args: &Args) -> anyhow::Result<bool> {
        let before = wal_position(&self.client).await?;
        fill(self.ground, self.part, &self.topic, args.events, ROWS).await?;
        let insert_wal_bytes = wal_position(&self.client).await? - before;
        self.written += args.events;
        rest(&self.client).await?;
        wait_for_quiet(self.ground, args.quiet_wait).await?;

        let until = match self.part {
            Part::ExactlyOnce => Until::Marks(&self.client),
            // The topic may hold duplicates from earlier rounds, so count from its current end.
            _ => Until::Records(u64::try_from(self.ends.sum().await?)? + args.events),
        };
        let ahead = until.ahead(&self.ends).await?;
        let meter = Meter::start(self.ground, Some(self.publisher.pid()?), &self.client).await?;
        self.go_on().await?;
        let samples = reach(&self.ends, until, ahead, &mut self.publisher).await?;
        tokio::time::sleep(LAST_MARKS).await;
        let seconds = samples.last().map_or(0.0, |last| last.seconds);
        let span = meter.stop(args.events, seconds, &self.client).await?;
        note(format_args!("  {}: {:.0} events/s", self.part.name(), span.rate()));
        all_marked(&self.client, STALLED).await?;
        self.halt().await?;
        self.rounds.push(Round { span, insert_wal_bytes, samples });
        Ok(unmarked(&self.client).await? == 0)
    }

    /// Ends the publisher and reads the topic.
    pub(crate) async fn close(self) -> anyhow::Result<(Check, Drained)> {
        self.go_on().await?;
        let resident_mb = self.publisher.close().await?;
        let check = judge(self.ground, &self.topic, self.written, &self.client).await?;
        Ok((check, Drained { rounds: self.rounds, resident_mb }))
    }
}

/// Settings of a part's publisher. One that keeps a lane, or the log, would lose it while it is halted.
fn of_mode(part: Part) -> Vec<(&'static str, String)> {
    let mode = match part {
        Part::Cdc => ("BREW__SOURCES__BENCH__MODE", "cdc".to_owned()),
        Part::ExactlyOnce => ("BREW__SOURCES__BENCH__DELIVERY", "exactly-once".to_owned()),
        _ => return Vec::new(),
    };
    let idle = ("BREW__RELAY__IDLE_IN_TRANSACTION_TIMEOUT_MS", "600000".to_owned());
    vec![mode, idle, ("BREW__RELAY__KEEPALIVE_MS", "900000".to_owned())]
}

/// Lets a part's publisher work off `events` events, the first of its outbox. An outbox in use is also one whose
/// statistics Postgres knows.
pub(crate) async fn warm_up(
    ground: &Ground,
    part: Part,
    ends: &Ends,
    events: u64,
    publisher: &mut Running,
    client: &Client,
) -> anyhow::Result<()> {
    fill(ground, part, ends.topic(), events, ROWS).await?;
    let until = if part == Part::ExactlyOnce { Until::Marks(client) } else { Until::Records(events) };
    let ahead = until.ahead(ends).await?;
    reach(ends, until, ahead, publisher).await?;
    all_marked(client, STALLED).await?;
    rest(client).await
}

/// Writes a part's log and tables to the disk, so that this does not fall into what is measured.
pub(crate) async fn rest(client: &Client) -> anyhow::Result<()> {
    client.batch_execute("vacuum analyze").await?;
    client.batch_execute("checkpoint").await?;
    Ok(())
}

/// Watches a topic grow until `until`, or until it grows no more. Returns how it grew since `ahead` was taken.
pub(crate) async fn reach(
    ends: &Ends,
    until: Until<'_>,
    ahead: Ahead,
    publisher: &mut Running,
) -> anyhow::Result<Vec<Sample>> {
    let (began, mut moved) = (Instant::now(), Instant::now());
    let Ahead { records: before, events: expected } = ahead;
    let mut samples = vec![Sample { seconds: 0.0, events: 0 }];
    let mut last = before;
    let bar = ProgressBar::new(u64::try_from(expected).unwrap_or_default());
    bar.set_style(ProgressStyle::with_template("{bar:40} {pos}/{len} events in Kafka, {eta} left")?);
    let mut reached = false;
    while !reached && moved.elapsed() < STALLED {
        tokio::time::sleep(LOOK).await;
        let now;
        (now, reached) = until.look(ends).await?;
        if now == last && !reached {
            publisher.must_run()?;
            continue;
        }
        (last, moved) = (now, Instant::now());
        let sample = Sample { seconds: began.elapsed().as_secs_f64(), events: (now - before).min(expected) };
        bar.set_position(u64::try_from(sample.events).unwrap_or_default());
        let due = samples.last().is_none_or(|last| sample.seconds - last.seconds >= SAMPLE.as_secs_f64());
        if due || reached {
            samples.push(sample);
        }
    }
    bar.finish_and_clear();
    Ok(samples)
}

/// When all is in Kafka.
pub(crate) enum Until<'c> {
    /// The topic has so many records.
    Records(u64),
    /// No row is pending; a topic's offsets count the ends of transactions, too.
    Marks(&'c Client),
}

/// What lies ahead of a publisher. To be taken before it goes on: what it has sent by then is in no sample.
#[derive(Clone, Copy)]
pub(crate) struct Ahead {
    /// That the topic has already.
    records: i64,
    /// That are to come.
    events: i64,
}

impl Until<'_> {
    pub(crate) async fn ahead(&self, ends: &Ends) -> anyhow::Result<Ahead> {
        let records = ends.sum().await?;
        let events = match self {
            Self::Records(all) => i64::try_from(*all)? - records,
            Self::Marks(client) => unmarked(client).await?,
        };
        Ok(Ahead { records, events })
    }

    /// How many records the topic has, and whether that is all.
    async fn look(&self, ends: &Ends) -> anyhow::Result<(i64, bool)> {
        match self {
            Self::Records(all) => {
                let records = ends.sum().await?;
                Ok((records, records >= i64::try_from(*all)?))
            }
            Self::Marks(client) => {
                let sql = "select exists (select from outbox where published_at is null)";
                let pending: bool = client.query_one(sql, &[]).await?.try_get(0)?;
                // After the marks: counted before, the last batch would be marked and not yet among them.
                Ok((ends.sum().await?, !pending))
            }
        }
    }
}

/// Waits until every row is marked, at most `limit`.
pub(crate) async fn all_marked(client: &Client, limit: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + limit;
    while unmarked(client).await? > 0 && Instant::now() < deadline {
        tokio::time::sleep(LOOK).await;
    }
    Ok(())
}

async fn unmarked(client: &Client) -> anyhow::Result<i64> {
    let sql = "select count(*) from outbox where published_at is null";
    Ok(client.query_one(sql, &[]).await?.try_get(0)?)
}

/// Reads a part's topic whole, which is to hold rows 1 to `events` of its outbox, each once; all must be marked.
pub(crate) async fn judge(
    ground: &Ground,
    topic: &str,
    events: u64,
    client: &Client,
) -> anyhow::Result<Check> {
    note("  checking every record in the topic ...");
    let take = |judge: &mut Judge, record: Received| judge.take(&record);
    let judge = messaging::fold(&ground.kafka()?, topic, READ_TIMEOUT, Judge::of(events), take).await?;
    let mut check = judge.verdict();
    check.none(u64::try_from(unmarked(client).await?)?, "not marked as published");
    let written: i64 = client.query_one("select count(*) from outbox", &[]).await?.try_get(0)?;
    check.none(events.abs_diff(u64::try_from(written)?), "missing or extra outbox rows");
    Ok(check)
}
