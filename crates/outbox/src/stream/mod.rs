//! Change data capture: rows as the log has them, in commit order, over a replication slot.
//!
//! One replica, the [`Keeper`], reads the slot and publishes; the others stand by. What is wanted is the outbox's
//! [`Mode`]; the shards say what is so, and no claim gets a shard that a stream publishes.

mod changes;
mod decode;
mod keeper;
mod marks;
mod setup;

use time::{Duration, OffsetDateTime, macros::datetime};
use tokio_postgres::{Client, types::PgLsn};

pub use changes::{Batch, Changes};
pub use decode::Change;
#[cfg(fuzzing)]
pub use decode::decode_pair;
pub use keeper::{Begin, Begun, Keeper, Look};
pub use marks::{Mark, Marks};
pub use setup::{Found, SlotState, check, remove, setup};

use database::Decider;
use keeper::leave_slot;
use setup::{drop_slot, prepare};

use crate::{Error, operate::write_down};

/// The publication's name.
pub const PUBLICATION: &str = "brew_outbox";

/// How an outbox is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// By looking at the table.
    Polling,
    /// By reading the log.
    Cdc,
}

impl Mode {
    /// As it is written down.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Polling => "polling",
            Self::Cdc => "cdc",
        }
    }

    fn from_text(text: &str) -> Self {
        if text == "cdc" { Self::Cdc } else { Self::Polling }
    }
}

/// How the outbox is to be published.
///
/// # Errors
/// The database's.
pub async fn mode(client: &Client) -> Result<Mode, Error> {
    let row = client.query_one("select mode from outbox_control", &[]).await?;
    Ok(Mode::from_text(row.try_get(0)?))
}

/// Whether a stream has shards: no claim gets them then.
///
/// # Errors
/// The database's.
pub async fn streams(client: &Client) -> Result<bool, Error> {
    let streamed = "select exists (select from outbox_shard where streamed)";
    Ok(client.query_one(streamed, &[]).await?.try_get(0)?)
}

/// How this login is to publish the outbox: as its [`mode`] says, but by polling where it could not read the log; and
/// why not.
///
/// # Errors
/// The database's.
pub async fn way(client: &Client) -> Result<(Mode, Option<Error>), Error> {
    if mode(client).await? == Mode::Polling {
        return Ok((Mode::Polling, None));
    }
    Ok(match check(client).await?.usable() {
        Ok(()) => (Mode::Cdc, None),
        Err(why) => (Mode::Polling, Some(why)),
    })
}

/// Says how the outbox is to be published from now on; publishers follow within a second. False if it was so already.
///
/// # Errors
/// For [`Mode::Cdc`], that the database is not ready for it, with what to do; the database's.
pub async fn set_mode(client: &mut Client, mode: Mode, decider: Decider<'_>) -> Result<bool, Error> {
    if mode == Mode::Cdc {
        // Who publishes may be another than who decides.
        let found = check(client).await?;
        Found { may_replicate: true, ..found.clone() }.usable()?;
        prepare(client, &found).await?;
    }
    let tx = database::session::begin(client).await?;
    let set = "update outbox_control set mode = $1 where mode <> $1";
    let changed = tx.execute(set, &[&mode.as_str()]).await? > 0;
    if changed {
        write_down(&tx, "mode", None, decider).await?;
    }
    tx.commit().await?;
    if changed && mode == Mode::Polling && !streams(client).await? {
        // Nobody has begun to read the log, so nobody ends it.
        leave_slot(drop_slot(client, true).await)?;
    }
    Ok(changed)
}

/// Postgres' microseconds since 2000.
fn at(micros: i64) -> OffsetDateTime {
    datetime!(2000-01-01 00:00 UTC) + Duration::microseconds(micros)
}

fn lsn(position: u64) -> PgLsn {
    PgLsn::from(position)
}

impl crate::Session {
    /// Makes the session claim only the shards that belong to the stream. Only the [`Keeper`] may use it.
    #[must_use]
    pub fn of_stream(mut self) -> Self {
        self.streamed = true;
        self
    }
}
