//! Lists, redrives and discards the records that consumers could not apply.

mod decisions;
mod discovery;
mod expiry;
mod holds;
mod import;
pub(crate) mod index;
pub(crate) mod letter;
mod objections;
mod ownership;
mod queue;
mod renewal;
mod replacement;
mod subscription;
mod waiting_rows;

pub use decisions::{discard, redrive};
pub use discovery::{Discovery, Filter, consumed_topics, discover, subscriptions, topics};
pub use expiry::ExpiredLetters;
pub use holds::{expired_holds, release};
pub use import::{decide_held_keys, import_successors};
pub use index::{Entry, batches};
pub use letter::position;
pub use objections::{compaction_objection, order_objection, pruning_objection};
pub use ownership::{owner, refuse_foreign_inbox};
pub use queue::Queue;
pub use renewal::Renewer;
pub use replacement::forget_decisions;
pub use subscription::Subscription;
