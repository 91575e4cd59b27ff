//! A replay's row in `inbox_replays`.

use std::time::SystemTime;

use inbox::{Parameters, Session};
use tokio_postgres::{Client, types::Type};

use super::{FollowUps, Request};
use crate::{
    Error, Result,
    consumers::preconditions::{begin_change, lock_consumer},
};

const HISTORY: &str = "
    select max(finished_at) filter (where arguments = inbox_text($2)) as finished_at,
           count(*) filter (where finished_at is null) > 0 as has_unfinished,
           count(*) filter (where finished_at is null and arguments = inbox_text($2)) > 0 as is_continued
      from inbox_replays where consumer = $1";

const IS_RENAMING: &str = "select from inbox_stop_reason($1) where arguments is null";

const FIND: &str = "select id from inbox_replays where consumer = $1 and finished_at is null";

const INSERT: &str =
    "insert into inbox_replays (consumer, arguments) values ($1, inbox_text($2)) returning id";

const LOCK: &str =
    "select from inbox_replays where (consumer, id) = ($1, $2) and finished_at is null for update";

const DELETE: &str = "delete from inbox_replays where (consumer, id) = ($1, $2) and finished_at is null";

/// The salt depends on no clock and no id. After a restore from before the replay, the same command repeats it.
const FINISH: &str = "
    update inbox_replays
       set arguments = inbox_text($3), events = $5, finished_at = clock_timestamp(),
           follow_up_salt = case when $4 then encode(sha256($3 || int8send((
               select count(*) from inbox_replays
                where (consumer, arguments) = ($1, inbox_text($3)) and finished_at is not null))), 'hex') end
     where (consumer, id) = ($1, $2)";

/// How a request relates to the consumer's earlier replays.
pub(super) struct History {
    /// When an equal replay last finished, unless the request has `--again`.
    finished_at: Option<SystemTime>,
    pub(super) has_unfinished: bool,
    /// Whether the unfinished replay is an equal one.
    is_continued: bool,
}

impl History {
    pub(super) async fn read(client: &Client, request: &Request) -> Result<Self> {
        let arguments = request.arguments();
        let session = Session::new(client, &request.consumer);
        let row = &session.query(HISTORY, &[(&arguments.as_bytes(), Type::BYTEA)]).await?[0];
        Ok(Self {
            finished_at: row.try_get::<_, Option<_>>("finished_at")?.filter(|_| !request.again),
            has_unfinished: row.try_get("has_unfinished")?,
            is_continued: row.try_get("is_continued")?,
        })
    }

    /// When the replay finished that the request would repeat unasked.
    pub(super) fn repeated_replay(&self) -> Option<SystemTime> {
        self.finished_at.filter(|_| !self.is_continued)
    }
}

/// Deletes the consumer's unfinished row, and returns its arguments.
pub(super) async fn remove_unfinished(session: Session<'_>) -> Result<Option<String>> {
    let sql = "delete from inbox_replays where consumer = $1 and finished_at is null returning arguments";
    Ok(session.query(sql, &[]).await?.first().map(|row| row.try_get("arguments")).transpose()?)
}

/// The result of [`Unfinished::start`].
pub(super) enum Start {
    Begun(Unfinished),
    AlreadyDone(SystemTime),
}

/// The consumer's one unfinished row. It may be of an earlier run, whose arguments stay until this run finishes.
pub(super) struct Unfinished {
    pub(super) id: i64,
    is_new: bool,
}

impl Unfinished {
    pub(super) async fn start(client: &mut Client, request: &Request) -> Result<Start> {
        let tx = begin_change(client).await?;
        let session = Session::new(tx.client(), &request.consumer);
        lock_consumer(session).await?;
        if !session.query(IS_RENAMING, &[]).await?.is_empty() {
            return Err(Error::Invalid(format!("a rename of {} has begun meanwhile", request.consumer)));
        }

        // A concurrent run may have finished since the checks.
        if let Some(finished_at) = History::read(tx.client(), request).await?.repeated_replay() {
            return Ok(Start::AlreadyDone(finished_at));
        }

        let mut rows = session.query(FIND, &[]).await?;
        let is_new = rows.is_empty();
        if is_new {
            rows = session.query(INSERT, &[(&request.arguments().as_bytes(), Type::BYTEA)]).await?;
        }
        tx.commit().await?;
        Ok(Start::Begun(Self { id: rows[0].try_get("id")?, is_new }))
    }

    /// Fails if a concurrent run has finished or withdrawn the row.
    pub(super) async fn lock(&self, session: Session<'_>) -> Result<()> {
        if session.query(LOCK, &[(&self.id, Type::INT8)]).await?.is_empty() {
            return Err(Error::Invalid(format!(
                "another replay of {} has run meanwhile; see `brewctl audit`",
                session.consumer
            )));
        }
        Ok(())
    }

    pub(super) async fn finish(&self, session: Session<'_>, request: &Request, events: u64) -> Result<()> {
        let arguments = request.arguments();
        let values: &Parameters<'_> = &[
            (&self.id, Type::INT8),
            (&arguments.as_bytes(), Type::BYTEA),
            (&(request.follow_ups == Some(FollowUps::New)), Type::BOOL),
            (&(events as i64), Type::INT8),
        ];
        session.query(FINISH, values).await?;
        Ok(())
    }

    /// Deletes the row if this run has created it. Returns whether the consumer is left without an unfinished replay.
    pub(super) async fn withdraw(&self, client: &mut Client, request: &Request) -> Result<bool> {
        let tx = begin_change(client).await?;
        let session = Session::new(tx.client(), &request.consumer);
        lock_consumer(session).await?;
        if self.is_new {
            session.query(DELETE, &[(&self.id, Type::INT8)]).await?;
        }

        let is_free = session.query(FIND, &[]).await?.is_empty();
        tx.commit().await?;
        Ok(is_free)
    }
}
