//! Compares every record that a watched group has passed with the inbox, and dead-letters the skipped ones.
//!
//! One round has these steps:
//!
//! 1. Note the group's offsets. The offsets of one delay ago are the **targets**.
//! 2. Compare a chunk of each topic, between its cursors and its targets.
//! 3. Write a dead letter for each missing event, and then store the event in `inbox_missing`.
//! 4. Advance the cursors. A crash before this step repeats dead letters, which count once.

use std::{convert::Infallible, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use inbox::{Session, escape_text, watches};
use messaging::KafkaOptions;
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};
use tokio_postgres::types::Type;

use super::{
    cursors,
    history::{History, NOTES_PER_DELAY, registered_at},
    missing::forget_resolved,
    round::Round,
};
use crate::{Database, Error, Pool, Result};

const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(10);
const ROUND_TIMEOUT: Duration = Duration::from_mins(5);

const REPORT: &str = "
    update inbox_watches
       set problem = $2, checked_until = coalesce(now() - make_interval(secs => $3), checked_until)
     where consumer = $1";

/// Checks the watched `consumer` until the future is dropped. `comparisons` limits the readers of all checkers.
pub fn run_checker(
    database: Database,
    kafka: KafkaOptions,
    consumer: String,
    comparisons: Arc<Semaphore>,
) -> BoxFuture<'static, Infallible> {
    Box::pin(Checker { database, kafka, consumer, comparisons, pool: Pool::default(), history: None }.run())
}

struct Checker {
    database: Database,
    kafka: KafkaOptions,
    consumer: String,
    comparisons: Arc<Semaphore>,
    pool: Pool,
    history: Option<History>,
}

impl Checker {
    async fn run(mut self) -> Infallible {
        loop {
            let timed_out = |_| Err(Error::Unfinished(format!("a check took longer than {ROUND_TIMEOUT:?}")));
            let pause = match timeout(ROUND_TIMEOUT, self.round()).await.unwrap_or_else(timed_out) {
                Ok(pause) => pause,
                Err(error) => {
                    let error = database::reason(&error).to_string();
                    tracing::warn!(consumer = self.consumer, error, "failed to check for skipped events");
                    // If the database is the cause, the check shows as overdue instead.
                    let _unreported = timeout(MAX_PAUSE, self.report_error(&error)).await;
                    MAX_PAUSE
                }
            };
            sleep(pause).await;
        }
    }

    /// Returns the pause before the next round.
    async fn round(&mut self) -> Result<Duration> {
        let client = self.pool.take(&self.database).await?;
        let session = Session::new(&client, &self.consumer);
        let Some(since) = registered_at(session).await? else { return Ok(MAX_PAUSE) };
        let Some(watch) = watches::find(session).await? else { return Ok(MAX_PAUSE) };
        let registration = &watch.registration;
        let mut pause = (registration.delay / NOTES_PER_DELAY).clamp(MIN_PAUSE, MAX_PAUSE);

        self.history
            .take_if(|history| history.registration != *registration || history.registered_at != since);
        let history = match &mut self.history {
            Some(history) => history,
            empty => empty.insert(History::new(&self.kafka, registration, since)?),
        };
        // In the other order, another console could move a cursor past the end that this round knows.
        let cursors = cursors::read(session).await?;
        let logs = history.update().await?;
        forget_resolved(session, &self.database, &self.kafka, registration).await?;

        if let Some(due) = history.due() {
            let _permit = self.comparisons.acquire().await;
            let known = watches::missing_events(session).await?.iter().map(|event| event.id).collect();
            let mut round = Round {
                database: &self.database,
                kafka: &self.kafka,
                session,
                watch: &watch,
                history,
                due,
                cursors,
                known,
            };

            let mut is_complete = true;
            for topic in &registration.topics {
                is_complete &= round.check_topic(topic, &logs).await?;
            }
            let age = is_complete.then(|| due.at.elapsed().as_secs_f64());
            let problem =
                history.without_offset(due, &logs, &round.cursors).or(history.unwatched_topic().await?);
            report(session, problem.as_deref(), age).await?;
            if !is_complete {
                pause = Duration::ZERO;
            }
        }

        self.pool.give_back(&self.database, client);
        Ok(pause)
    }

    async fn report_error(&mut self, error: &str) -> Result<()> {
        let client = self.pool.take(&self.database).await?;
        report(Session::new(&client, &self.consumer), Some(error), None).await?;
        self.pool.give_back(&self.database, client);
        Ok(())
    }
}

/// `age` is the time in seconds since the group had the offsets that the cursors have reached.
async fn report(session: Session<'_>, problem: Option<&str>, age: Option<f64>) -> Result<()> {
    session.query(REPORT, &[(&problem.map(escape_text), Type::TEXT), (&age, Type::FLOAT8)]).await?;
    Ok(())
}
