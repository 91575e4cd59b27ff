//! Detects that an operator's action would send an event whose id a consumer may have pruned.
//!
//! A consumer keeps an id for only `inbox.longest_replay_ms` longer than Kafka keeps its record. Brew cannot see every
//! consumer of a topic, so the rule uses only the event's age and the default of that setting.

use std::time::{Duration, SystemTime};

use outbox::admin::{SelectedRows, Selection, count_selected};
use tokio_postgres::Client;

use crate::{Result, timestamp};

/// The default of `inbox.longest_replay_ms`, in days.
pub(crate) const LONGEST_REPLAY_DAYS: u64 = 14;

/// A consumer may have pruned the id of an event that was created before this time.
pub(crate) fn horizon() -> SystemTime {
    SystemTime::now() - Duration::from_hours(24 * LONGEST_REPLAY_DAYS)
}

/// Returns why republishing `selection` needs `--even-if-pruned`.
pub async fn republish_objection(client: &Client, selection: &Selection) -> Result<Option<String>> {
    let horizon = horizon();
    let until = selection.until.map_or(horizon, |until| until.min(horizon));
    let old = Selection { until: Some(until), ..selection.clone() };

    let SelectedRows { published, first_created, .. } = count_selected(client, &old).await?;
    Ok(first_created.map(|oldest| {
        format!(
            "{published} selected row(s) are over {LONGEST_REPLAY_DAYS} days old, the oldest from {}, so a consumer \
             that has pruned their ids applies them again",
            timestamp::format(oldest)
        )
    }))
}
