//! Finds the events that a consumer with its own Kafka client has skipped. `docs/design/consumers.md` has the rules.
//!
//! A **watch** is a consumer's registration. It has a **cursor** in each partition, before which every record has been
//! compared with the inbox. The console runs one **checker** for each watch.

mod checker;
pub(crate) mod cursors;
mod history;
mod missing;
mod register;
mod round;
pub(crate) mod start;
mod survey;

use inbox::watches::{self, Watch};

use crate::{Database, Pool, Result, connection::begin_search};

pub use checker::run_checker;
pub(crate) use missing::forget_resolved;
pub use missing::{discard_missing, events_with_letters};
pub use register::{EmptyInbox, register_watch};

/// Returns the watches of `database`. The caller must have checked the schema.
pub async fn watches_in(pool: &mut Pool, database: &Database) -> Result<Vec<Watch>> {
    let mut client = pool.take(database).await?;
    let tx = begin_search(&mut client).await?;
    let found = watches::all(tx.client()).await?;
    tx.commit().await?;

    pool.give_back(database, client);
    Ok(found)
}
