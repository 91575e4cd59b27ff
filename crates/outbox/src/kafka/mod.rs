//! What an outbox stores about Kafka: its cluster's id, and the layout of each topic.
//!
//! * A topic's **layout** is its id, its partition count, its partitioner and its cuts. The first publisher that uses a
//!   topic **binds** it, which stores the layout.
//! * A **cut** is the end offsets at which `brewctl outbox repartition` has changed the partition count.
//! * The [`Stamp`] changes whenever a layout that a publisher has read may be outdated.
//!
//! `docs/design/storage.md` describes the protocol.

mod cluster;
mod cut;
mod inherited;
pub(crate) mod stamp;
mod surplus;
mod topics;

use std::time::Duration;

use tokio_postgres::{Client, Transaction, error::SqlState};

use crate::Error;
pub use cluster::{bind_cluster, cluster, move_to};
pub use cut::{
    CutPause, Repartition, abandon_cut, begin_cut, store_cut, unfinished_repartition, wait_for_claims,
};
pub use inherited::Inherited;
pub use stamp::{Stamp, stamp};
pub use surplus::Surplus;
pub use topics::{Binding, Problem, StoredTopic, bind_topic, rebind_topic, set_problem, topic, topics};

/// Begins a publisher's write, which must survive a crash because records are sent by it. The commit waits for no
/// standby, because a failover changes the stamp.
async fn begin_durable(client: &mut Client) -> Result<Transaction<'_>, Error> {
    let tx = database::session::begin(client).await?;
    tx.batch_execute("set local synchronous_commit = local; set local lock_timeout = '2s'").await?;
    Ok(tx)
}

/// Locks every shard, which waits for at most `limit` until the running claims have ended.
async fn lock_all_shards(tx: &Transaction<'_>, limit: Duration) -> Result<(), Error> {
    let lock = format!(
        "set local lock_timeout = 0; set local statement_timeout = {};
         select from outbox_shard order by shard for update",
        limit.as_millis().max(1)
    );
    tx.batch_execute(&lock).await.map_err(|error| match error.code() {
        Some(&SqlState::QUERY_CANCELED) => Error::ClaimsRunning(limit),
        _ => error.into(),
    })
}
