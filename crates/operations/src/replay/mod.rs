//! Makes one consumer apply old events again. `docs/design/replay.md` explains the steps and the terms.
//!
//! 1. Check everything that can be checked without reading the range.
//! 2. Commit the unfinished replay, which stops Brew's consumers, and wait until the group is empty.
//! 3. Read the range into a temporary file.
//! 4. In one transaction, select the events and delete their ids.
//! 5. Move the group's offsets back.
//! 6. Lower the stored offsets, check the group again, finish the replay and commit.

mod checks;
mod discards;
mod ids;
mod range;
mod report;
mod request;
mod row;
mod scan;
mod selection;

use std::time::SystemTime;

use database::Decider;
use inbox::Session;
use messaging::KafkaOptions;
use tokio_postgres::Client;

use crate::{
    Database, Error, Result,
    consumers::{
        access::open_inbox,
        control::audit,
        knows_consumer,
        preconditions::{begin_change, lock_consumer, refuse_shop},
        profile::{Kind, Profile},
    },
    error::Context,
    watch::forget_resolved,
};
use range::Range;
pub use report::{Counts, Report};
pub use request::{FollowUps, Request};
use row::{History, Start, Unfinished};
use scan::Scan;
use selection::Selection;

const RUN_AGAIN: &str = "the replay is unfinished; run the same command again";
const STILL_UNFINISHED: &str = "a replay is unfinished, so the consumer delivers nothing, not even a redrive; to give \
                                that replay up, run `brewctl inbox replay` with only --of, --abandon and --why";

const PAUSE: &str =
    "update inbox_consumers set is_paused = true where consumer = $1 and not is_paused returning 1";

/// Every query looks rows up by an index, whatever the statistics say.
const PLANS: &str = "
    set local enable_seqscan = off; set local max_parallel_workers_per_gather = 0; set local statement_timeout = '60s'";

/// Receives a line of progress.
pub type Progress<'a> = &'a (dyn Fn(&str) + Sync);

/// The result of [`replay`].
pub enum Outcome {
    /// The consumer applies the events when it runs next.
    Replayed(Report),
    /// An equal replay has finished at this time. Nothing was changed.
    AlreadyDone(SystemTime),
}

/// Reports what [`replay`] would do, and why it would refuse. This only reads, and the consumer may be running.
pub async fn dry_run(
    database: &Database,
    kafka: &KafkaOptions,
    request: &Request,
    progress: Progress<'_>,
) -> Result<Report> {
    let mut client = open(database, request).await?;
    let mut objections = Vec::new();
    match checks::postgres_rights(Session::new(&client, &request.consumer)).await {
        Err(Error::Invalid(objection)) => objections.push(objection),
        checked => checked?,
    }

    let history = History::read(&client, request).await?;
    let replay = Replay::new(&client, database, kafka, request, progress).await?;
    objections.extend(checks::objections(&replay, &client, &history).await?);

    let (mut range, scan) = replay.read_range(&mut client).await?;
    let tx = database::session::begin(&mut client).await?;
    tx.batch_execute(PLANS).await?;
    let selection = Selection::of(&replay, tx.client(), &mut range, scan, None).await?;
    tx.rollback().await?;

    objections.extend(selection.objections(&replay, &history));
    Ok(Report { objections, ..selection.report(&replay).await })
}

/// Prepares the replay. A refusal is an [`Error::Invalid`], and changes nothing.
pub async fn replay(
    database: &Database,
    kafka: &KafkaOptions,
    request: &Request,
    decider: Decider<'_>,
    progress: Progress<'_>,
) -> Result<Outcome> {
    // 1. Check.
    let mut client = open(database, request).await?;
    checks::postgres_rights(Session::new(&client, &request.consumer)).await?;
    let history = History::read(&client, request).await?;
    if let Some(finished_at) = history.repeated_replay().filter(|_| !history.has_unfinished) {
        return Ok(Outcome::AlreadyDone(finished_at));
    }

    let replay = Replay::new(&client, database, kafka, request, progress).await?;
    let mut objections = checks::objections(&replay, &client, &history).await?;
    if history.has_unfinished && !objections.is_empty() {
        objections.push(STILL_UNFINISHED.to_owned());
    }
    refuse(objections)?;
    if !replay.profile.has_members().await? {
        replay.check_commit_right(&mut client).await?;
    }
    fail::fail_point!("replay-checked", |_| std::process::abort());

    // 2. Stop the consumer.
    let row = match Unfinished::start(&mut client, request).await? {
        Start::Begun(row) => row,
        Start::AlreadyDone(finished_at) => return Ok(Outcome::AlreadyDone(finished_at)),
    };
    fail::fail_point!("replay-started", |_| std::process::abort());

    match replay.finish(&mut client, &row, &history, decider).await {
        Ok(selection) => {
            fail::fail_point!("replay-finished", |_| std::process::abort());
            Ok(Outcome::Replayed(selection.report(&replay).await))
        }
        Err(Failure::BeforeRewind(error)) => match row.withdraw(&mut client, request).await {
            Ok(true) => Err(error),
            Ok(false) | Err(_) => Err(error).context(STILL_UNFINISHED),
        },
        Err(Failure::AfterRewind(error)) => Err(error).context(RUN_AGAIN),
    }
}

/// Removes the consumer's unfinished replay, and returns whether it had one. Such a replay has deleted no id.
pub async fn abandon(database: &Database, consumer: &str, decider: Decider<'_>) -> Result<bool> {
    let mut client = open_inbox(database).await?;
    let tx = begin_change(&mut client).await?;
    let session = Session::new(tx.client(), consumer);
    lock_consumer(session).await?;
    let Some(arguments) = row::remove_unfinished(session).await? else { return Ok(false) };

    audit(session, "abandon-replay", &arguments, decider).await?;
    tx.commit().await?;
    Ok(true)
}

async fn open(database: &Database, request: &Request) -> Result<Client> {
    let client = open_inbox(database).await?;
    refuse_shop(&client, "replay").await?;
    if request.until.is_some() && !request.out_of_order {
        return Err(Error::Invalid(
            "omit --until to replay to the present, in order; with it, old events follow newer ones, so pass \
             --out-of-order to accept that"
                .to_owned(),
        ));
    }
    if request.until.is_some_and(|until| until <= request.since) {
        return Err(Error::Invalid("--until must be later than --since".to_owned()));
    }
    Ok(client)
}

fn refuse(objections: Vec<String>) -> Result<()> {
    if objections.is_empty() { Ok(()) } else { Err(Error::Invalid(objections.join("\n"))) }
}

/// Whether Kafka's offsets had moved when a run failed.
enum Failure {
    BeforeRewind(Error),
    AfterRewind(Error),
}

impl<E: Into<Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::BeforeRewind(error.into())
    }
}

/// What all steps of a run share.
struct Replay<'a> {
    database: &'a Database,
    kafka: &'a KafkaOptions,
    request: &'a Request,
    progress: Progress<'a>,
    profile: Profile,
    /// The selected topics.
    topics: Vec<String>,
}

impl<'a> Replay<'a> {
    async fn new(
        client: &Client,
        database: &'a Database,
        kafka: &'a KafkaOptions,
        request: &'a Request,
        progress: Progress<'a>,
    ) -> Result<Self> {
        let consumer = &request.consumer;
        if !knows_consumer(database, consumer).await? {
            return Err(Error::Invalid(format!("the inbox in {} has no consumer {consumer}", database.name)));
        }

        let profile = Profile::read(Session::new(client, consumer), kafka, request.group.as_deref()).await?;
        let topics = checks::selected_topics(request, &profile)?;
        Ok(Self { database, kafka, request, progress, profile, topics })
    }

    fn session<'c>(&'c self, client: &'c Client) -> Session<'c> {
        Session::new(client, &self.request.consumer)
    }

    fn has_own_client(&self) -> bool {
        self.profile.kind == Kind::OwnClient
    }

    fn is_receiver(&self) -> bool {
        matches!(self.profile.kind, Kind::Receiver { .. })
    }

    /// Without the lock, this could commit old offsets over another run's rewind.
    async fn check_commit_right(&self, client: &mut Client) -> Result<()> {
        let tx = begin_change(client).await?;
        lock_consumer(self.session(tx.client())).await?;
        Range::survey(self, tx.client()).await?.check_commit_right(self).await?;
        Ok(tx.rollback().await?)
    }

    async fn read_range(&self, client: &mut Client) -> Result<(Range, Scan)> {
        let range = Range::survey(self, client).await?;
        let scan = Scan::read(self, client, &range).await?;
        Ok((range, scan))
    }

    async fn finish(
        &self,
        client: &mut Client,
        row: &Unfinished,
        history: &History,
        decider: Decider<'_>,
    ) -> Result<Selection, Failure> {
        if self.profile.has_members().await? {
            (self.progress)(&format!("waiting until the group {} is empty", self.profile.group_name));
            self.profile.wait_until_empty().await?;
            self.check_commit_right(client).await?;
        }
        // The last requests of a paused receiver may have failed.
        refuse(Vec::from_iter(checks::failures(self, client).await?))?;
        if let Some(watch) = &self.profile.watch {
            // Only its id resolves a skipped event, until the console stores that. It must not be missing again.
            forget_resolved(self.session(client), self.database, self.kafka, &watch.registration).await?;
        }

        // 3. Read the range. No transaction is open, because a read can wait for a Kafka transaction.
        let (mut range, scan) = self.read_range(client).await?;

        // 4. Select the events. A Rust consumer's batch also locks its offsets before its ids.
        let tx = begin_change(client).await?;
        let session = self.session(tx.client());
        lock_consumer(session).await?;
        tx.batch_execute(PLANS).await?;
        row.lock(session).await?;
        range::lock_stored(session).await?;
        let selection = Selection::of(self, tx.client(), &mut range, scan, Some(row.id)).await?;
        refuse(selection.objections(self, history))?;
        fail::fail_point!("replay-selected", |_| std::process::abort());

        // 5. Move the offsets back. The deletions are not committed yet, so a crash now only causes duplicates.
        range.check_unchanged(self).await?;
        range.rewind_group(self, &selection).await?;
        fail::fail_point!("replay-rewound", |_| std::process::abort());

        // 6. Finish.
        let complete = async {
            range.rewind_stored(self, session, &selection).await?;
            fail::fail_point!("replay-deleted", |_| std::process::abort());

            range.check_unchanged(self).await?;
            // A receiver that waits for the replay must not deliver before the operator has undone the old effects.
            if self.is_receiver() && !session.query(PAUSE, &[]).await?.is_empty() {
                audit(session, "pause", "", decider).await?;
            }
            let events = selection.counts().replayed;
            row.finish(session, self.request, events).await?;
            audit(session, "replay", &format!("{events} event(s), {}", self.request.arguments()), decider)
                .await
        };
        complete.await.map_err(Failure::AfterRewind)?;
        tx.commit().await.map_err(|error| Failure::AfterRewind(error.into()))?;
        Ok(selection)
    }
}
