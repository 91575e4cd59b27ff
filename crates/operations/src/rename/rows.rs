//! The database's part of a rename.

use inbox::{Parameters, Session};
use tokio_postgres::{Client, Transaction, types::Type};

use super::{Rename, checks};
use crate::{
    Error, Result,
    consumers::{
        control::audit,
        preconditions::{begin_change, lock_consumer},
        profile::Profile,
    },
};

pub(super) const RIGHTS: [(&str, &str); 13] = [
    ("processed_outbox_ids", "select, update"),
    ("dead_letter_waits", "select, update"),
    ("dead_letter_decisions", "select, insert"),
    ("inbox_consumers", "select, update"),
    ("inbox_offsets", "select, update"),
    ("inbox_waiting", "select, update"),
    ("inbox_watches", "select, update"),
    ("inbox_cursors", "select, update, delete"),
    ("inbox_missing", "select, update, delete"),
    ("inbox_replays", "select, update"),
    ("inbox_replayed", "select"),
    ("inbox_renames", "select, insert, update, delete"),
    ("inbox_decisions", "select, insert"),
];

/// Rust's `Consumer` stores two rows for an event.
const COUNT_IDS: &str =
    "select count(distinct event_id) as ids from processed_outbox_ids where consumer = $1";

const START: &str = "
    with replaced as (delete from inbox_renames where old_name = $1 and finished_at is null)
    insert into inbox_renames (old_name, new_name, consumer_group) values ($1, $2, $3) returning id";

const FINISH: &str = "
    update inbox_renames set finished_at = now()
     where (old_name, id) = ($1, $2) and finished_at is null returning id";

/// A console can store a row for a watch that has just been removed or renamed.
const DELETE_STRAYS: &str = "
    with cursors as (delete from inbox_cursors where consumer = $1)
    delete from inbox_missing where consumer = $1";

const MOVE_IDS: &str = "update processed_outbox_ids set consumer = $2 where consumer = $1";

pub(super) async fn count_ids(session: Session<'_>) -> Result<i64> {
    Ok(session.query(COUNT_IDS, &[]).await?[0].try_get("ids")?)
}

/// Begins a transaction that excludes other changes of both names.
pub(super) async fn begin<'c>(rename: &Rename<'_>, client: &'c mut Client) -> Result<Transaction<'c>> {
    let tx = begin_change(client).await?;
    let mut names = [rename.old_name, rename.new_name];
    names.sort_unstable();
    for name in names {
        lock_consumer(Session::new(tx.client(), name)).await?;
    }

    checks::no_conflict(rename, tx.client()).await?;
    Ok(tx)
}

/// A rename's row in `inbox_renames`.
pub(super) struct Unfinished {
    id: i64,
}

impl Unfinished {
    /// Replaces any unfinished rename of the consumer. The run that finishes this one reuses `group`.
    pub(super) async fn start(rename: &Rename<'_>, client: &mut Client, group: Option<&str>) -> Result<Self> {
        let tx = begin(rename, client).await?;
        let values: &Parameters<'_> = &[(&rename.new_name, Type::TEXT), (&group, Type::TEXT)];
        let id = rename.session(tx.client()).query(START, values).await?[0].try_get("id")?;
        tx.commit().await?;
        Ok(Self { id })
    }

    /// Lets the consumer run under its old name again.
    pub(super) async fn remove(&self, client: &Client) -> Result<()> {
        let sql = "delete from inbox_renames where id = $1 and finished_at is null";
        client.query_typed(sql, &[(&self.id, Type::INT8)]).await?;
        Ok(())
    }

    /// `client` must be in a transaction from [`begin`].
    pub(super) async fn finish(&self, rename: &Rename<'_>, client: &Client, profile: &Profile) -> Result<()> {
        let Rename { old_name, new_name, decider, .. } = *rename;
        let (old, new) = (Session::new(client, old_name), Session::new(client, new_name));
        if old.query(FINISH, &[(&self.id, Type::INT8)]).await?.is_empty() {
            return Err(Error::Unfinished(format!("another rename of {old_name} has replaced this one")));
        }

        new.query(DELETE_STRAYS, &[]).await?;
        let renamed_group = (profile.group_name == old_name).then_some(old_name);
        let values: &Parameters<'_> = &[(&new_name, Type::TEXT), (&renamed_group, Type::TEXT)];
        old.query(include_str!("move_rows.sql"), values).await?;
        // A Rust consumer's transaction also locks its offsets before its ids.
        old.query(MOVE_IDS, &[(&new_name, Type::TEXT)]).await?;

        audit(new, "rename", &format!("from {old_name}"), decider).await
    }
}
