//! Checks the shop's invariants once. It reads every database row and Kafka record, divides them into buckets that fit
//! into memory, and checks one bucket at a time.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use tokio::task::spawn_blocking;

use super::{
    evidence::{Evidence, Fact, Grouping},
    invariants::{self, Finding},
    sources::Sources,
};
use crate::{
    Result,
    shop::Servers,
    spool::{self, Spool},
};

/// The numbers of orders, records and reservations that one run of [`audit()`] found.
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

/// Temporary storage for the rows and records that were read. One copy is grouped by event id, and another by aggregate
/// id.
struct Spools {
    by_event: Spool<Fact>,
    by_aggregate: Spool<Fact>,
    facts: u64,
}

impl Spools {
    fn add(&mut self, fact: &Fact) -> Result<()> {
        self.facts += 1;
        fact.event_id().map_or(Ok(()), |id| self.by_event.add(id, fact))?;
        fact.aggregate().map_or(Ok(()), |id| self.by_aggregate.add(id, fact))
    }
}

/// Checks every invariant once. Shows a progress bar if standard error is a terminal.
pub fn audit(servers: &Servers) -> BoxFuture<'_, Result<(Totals, Vec<Finding>)>> {
    Box::pin(async move {
        let sources = Sources::open(servers).await?;
        let expected = sources.estimate().await?;
        let spools =
            Spools { by_event: Spool::new(expected)?, by_aggregate: Spool::new(expected)?, facts: 0 };
        let (spools, ()) = spool::fill(spools, Spools::add, expected, |facts| sources.read(facts)).await?;

        spawn_blocking(move || {
            let mut totals = Totals { facts: spools.facts, ..Totals::default() };
            let mut findings = invariants::unchecked();
            for (grouping, spool) in
                [(Grouping::ByEvent, spools.by_event), (Grouping::ByAggregate, spools.by_aggregate)]
            {
                spool.for_each_bucket(|bucket: Evidence| {
                    invariants::check_bucket(&mut findings, grouping, &bucket);
                    if grouping == Grouping::ByAggregate {
                        totals.add(&bucket);
                    }
                    Ok(())
                })?;
            }
            Ok((totals, findings))
        })
        .await?
    })
}
