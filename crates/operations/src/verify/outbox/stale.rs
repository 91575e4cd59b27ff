//! Finds the keys of compacted topics whose last record is an older event than their newest published row.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use super::{Report, report::MAX_EXAMPLES};
use crate::{Result, spool::Spool};

/// A row or a record of a compacted topic.
#[derive(Serialize, Deserialize)]
pub(super) struct KeyUse {
    /// A hash of the topic and the key.
    pub(super) key: u64,
    /// A hash of the outbox's name. A key whose last record is another producer's is not stale.
    pub(super) source: u64,
    pub(super) outbox_id: Option<i64>,
    pub(super) is_row: bool,
}

#[derive(Default)]
struct Keys {
    newest_rows: HashMap<u64, KeyUse>,
    last_records: HashMap<u64, KeyUse>,
}

impl Extend<KeyUse> for Keys {
    fn extend<I: IntoIterator<Item = KeyUse>>(&mut self, uses: I) {
        for one in uses {
            if !one.is_row {
                self.last_records.insert(one.key, one);
            } else if self.newest_rows.get(&one.key).is_none_or(|newest| newest.outbox_id < one.outbox_id) {
                self.newest_rows.insert(one.key, one);
            }
        }
    }
}

pub(super) fn add(uses: Spool<KeyUse>, report: &mut Report) -> Result<()> {
    uses.for_each_bucket(|Keys { newest_rows, last_records }| {
        for (key, row) in newest_rows {
            if last_records
                .get(&key)
                .is_some_and(|last| last.source == row.source && last.outbox_id < row.outbox_id)
            {
                report.stale += 1;
                report.stale_rows.extend(row.outbox_id);
            }
        }
        report.stale_rows.truncate(MAX_EXAMPLES);
        Ok(())
    })?;
    report.stale_rows.sort_unstable();
    Ok(())
}
