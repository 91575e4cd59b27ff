//! One pass over the whole shop: read every fact, then check the buckets.

use std::collections::BTreeMap;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use tokio::{sync::mpsc, task::spawn_blocking};

use super::{
    evidence::{Evidence, Grouping},
    invariants::{self, Finding},
    sources::Sources,
    spool::Spool,
};
use crate::{Result, shop::Servers};

const QUEUED_FACTS: usize = 4096;

/// What a pass has counted.
#[derive(Default, Clone, PartialEq, Eq)]
pub struct Totals {
    /// The number of orders in each status.
    pub orders_by_status: BTreeMap<String, usize>,
    /// Records in the orders topic.
    pub order_records: usize,
    /// Reservations in any status.
    pub reservations: usize,
    facts: u64,
}

impl Totals {
    fn add(&mut self, bucket: &Evidence) {
        for order in &bucket.orders {
            *self.orders_by_status.entry(order.status.clone()).or_default() += 1;
        }
        self.order_records +=
            bucket.records.iter().filter(|record| record.topic == events::topic::ORDERS).count();
        self.reservations += bucket.reservations.len();
    }
}

/// Shows a progress bar if standard error is a terminal.
pub async fn audit(servers: &Servers) -> Result<(Totals, Vec<Finding>)> {
    let sources = Sources::open(servers).await?;
    let expected = sources.estimate().await?;
    let (sender, mut facts) = mpsc::channel(QUEUED_FACTS);
    let spooling = spawn_blocking(move || {
        let (mut spool, bar, mut batch) = (Spool::new(expected)?, progress("reading", expected), Vec::new());
        while facts.blocking_recv_many(&mut batch, QUEUED_FACTS) > 0 {
            bar.inc(batch.len() as u64);
            batch.drain(..).try_for_each(|fact| spool.add(&fact))?;
        }
        Result::<_>::Ok((spool, bar.position()))
    });
    let read = sources.read(sender).await;
    // A failed spool also makes the reading fail, so its error comes first.
    let (spool, facts) = spooling.await??;
    read?;

    spawn_blocking(move || {
        let (mut totals, mut findings) = (Totals { facts, ..Totals::default() }, invariants::unchecked());
        let bar = progress("checking", spool.bucket_count());
        spool.for_each_bucket(|grouping, bucket| {
            invariants::check_bucket(&mut findings, grouping, bucket);
            if grouping == Grouping::ByAggregate {
                totals.add(bucket);
            }
            bar.inc(1);
        })?;
        Ok((totals, findings))
    })
    .await?
}

fn progress(step: &'static str, length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg:9}{bar:40} {percent}%, {eta} left")
        .unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(length).with_style(style).with_message(step).with_finish(ProgressFinish::AndClear)
}
