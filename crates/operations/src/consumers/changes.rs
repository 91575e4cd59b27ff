//! Reads what replays and renames have left in an inbox.

use inbox::{Session, changes::StopReason};
use outbox::shell_word;
use serde::Serialize;

use super::access::can_read;
use crate::Result;

const FORMER_NAMES: &str = "
    with recursive names (name, since) as (
        select $1::text, null::bigint
         union all
        select earlier.* from names, lateral (
            select old_name, id from inbox_renames
             where new_name = name and finished_at is not null and (id < since) is not false
             order by id desc limit 1) earlier)
    select array(select distinct name from names where name <> $1) as names";

/// The function raises an error for a consumer without a finished replay.
const AWAITING_REPLAY: &str = "
    select case when exists (select from inbox_replays where consumer = $1 and finished_at is not null)
                then (select count(*) from inbox_awaiting_replay($1)) else 0 end as events";

/// The names that the consumer has had before. Its older dead letters and audit entries are under these names.
/// Returns none if this role may not read the renames.
pub(crate) async fn former_names(session: Session<'_>) -> Result<Vec<String>> {
    if !can_read(session.client, "inbox_renames").await? {
        return Ok(Vec::new());
    }
    Ok(session.query(FORMER_NAMES, &[]).await?[0].try_get("names")?)
}

/// Counts the replayed events that are not applied again yet. Returns `None` if this role may not read the replays.
pub async fn awaiting_replay(session: Session<'_>) -> Result<Option<i64>> {
    for table in ["inbox_replays", "inbox_replayed", "processed_outbox_ids"] {
        if !can_read(session.client, table).await? {
            return Ok(None);
        }
    }
    Ok(Some(session.query(AWAITING_REPLAY, &[]).await?[0].try_get("events")?))
}

/// The step that must precede a consumer's start while `awaiting` replayed events are not applied again.
#[must_use]
pub fn undo_advice(awaiting: Option<i64>) -> Option<String> {
    let events = awaiting.filter(|events| *events > 0)?;
    Some(format!(
        "first undo the effects of the {events} replayed event(s) that the SQL function inbox_awaiting_replay lists, \
         unless you have done so or the handler overwrites them"
    ))
}

/// How the operator's commands show a [`StopReason`] of a consumer that the inbox knows.
#[derive(Serialize)]
pub struct Stop {
    /// The words that pages and findings show.
    pub label: &'static str,
    /// What has happened.
    pub description: String,
    /// What `command` does. It completes the words "To ...".
    #[serde(skip)]
    pub purpose: &'static str,
    /// The command that ends the condition.
    pub command: String,
}

impl Stop {
    /// `options` select the consumer's database.
    pub fn new(reason: &StopReason, options: &str) -> Self {
        let command = |subcommand: &str, name: &str, arguments: &str| {
            format!("brewctl inbox {subcommand} --of {}{options}{arguments}", shell_word(name))
        };

        match reason {
            StopReason::Replaying { consumer, arguments, .. } => Self {
                label: "unfinished replay",
                description: "a replay has not finished".to_owned(),
                purpose: "finish the replay, unless it is still running",
                command: command("replay", consumer, &format!(" {arguments} --why REASON")),
            },
            StopReason::Renaming { old_name, new_name, .. } => Self {
                label: "unfinished rename",
                description: format!("the rename of {old_name} to {new_name} has not finished"),
                purpose: "finish the rename, unless it is still running",
                command: command(&format!("rename {}", shell_word(new_name)), old_name, ""),
            },
            StopReason::Renamed { old_name, new_name, .. } => Self {
                label: "old name in use",
                description: format!(
                    "it was renamed to {new_name}, but a program has since used the old name, so events may be \
                     applied twice"
                ),
                purpose: "end this report, once that program is stopped and its effects are undone",
                command: command("retire", old_name, ""),
            },
        }
    }
}
