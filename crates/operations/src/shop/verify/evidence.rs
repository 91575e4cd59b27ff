//! The database rows and Kafka records against which the invariants are checked. Each row or record is called a fact.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::shop::SERVICES;

/// A row of an outbox.
#[derive(Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) source: String,
    pub(crate) id: i64,
    pub(crate) aggregate: String,
    pub(crate) topic: String,
    pub(crate) event_id: Uuid,
    pub(crate) event_type: String,
    pub(crate) published: bool,
}

/// A Kafka record from one of the shop's event topics.
#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) place: String,
    pub(crate) topic: String,
    pub(crate) partition: i32,
    /// Of a key's records in different partitions, the one with the lower count is earlier.
    pub(crate) partition_count: i32,
    pub(crate) source: String,
    pub(crate) id: i64,
    pub(crate) event_id: Option<Uuid>,
    pub(crate) key: String,
    pub(crate) payload_hash: u64,
}

/// A row of `orders`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) id: String,
    pub(crate) status: String,
    pub(crate) total_minor: i64,
    pub(crate) currency: String,
}

/// The stock of one SKU.
#[derive(Serialize, Deserialize)]
pub(crate) struct Stock {
    pub(crate) sku: String,
    pub(crate) opening: i64,
    pub(crate) available: i64,
    pub(crate) restocked: i64,
    /// The number of units in reservations whose status is `reserved` or `committed`.
    pub(crate) taken: i64,
}

/// The payment provider's ledger totals for one order.
#[derive(Default, Clone)]
pub(crate) struct LedgerTotals {
    pub(crate) authorizations: i64,
    /// The number of authorizations that are still open, and so still reserve the customer's money.
    pub(crate) held: i64,
    pub(crate) captures: i64,
    pub(crate) net_minor: i64,
    pub(crate) currencies: BTreeSet<String>,
}

/// The rows and records of one bucket. A bucket covers only some of the events or aggregates, so that it fits into
/// memory.
#[derive(Default)]
pub(crate) struct Evidence {
    pub(crate) rows: Vec<Row>,
    pub(crate) records: Vec<Record>,
    /// The event ids in each consumer's inbox.
    pub(crate) processed: BTreeMap<&'static str, BTreeSet<Uuid>>,
    /// Event ids in dead letter topics.
    pub(crate) dead: BTreeSet<Uuid>,
    pub(crate) orders: Vec<Order>,
    pub(crate) reservations: BTreeMap<String, String>,
    pub(crate) payments: BTreeMap<String, String>,
    pub(crate) stock: Vec<Stock>,
    pub(crate) ledger: BTreeMap<String, LedgerTotals>,
    /// Unfinished calls to the payment provider.
    pub(crate) open_calls: Vec<String>,
}

/// One database row or Kafka record that is an input to the checks.
#[derive(Serialize, Deserialize)]
pub(super) enum Fact {
    Row(Row),
    Record(Record),
    /// An event id in a consumer's inbox. `consumer` is an index into [`SERVICES`].
    Processed {
        consumer: usize,
        event_id: Uuid,
    },
    DeadLetter(Uuid),
    Order(Order),
    Reservation {
        order: String,
        status: String,
    },
    Payment {
        order: String,
        status: String,
    },
    OpenCall {
        order: String,
        text: String,
    },
    LedgerEntry {
        order: String,
        operation: String,
        amount_minor: i64,
        currency: String,
    },
    OpenAuthorization {
        order: String,
    },
    Stock(Stock),
}

impl Fact {
    /// Returns the event id by which this row or record is grouped for the per-event checks. Returns `None` if none of
    /// those checks needs it.
    pub(super) fn event_id(&self) -> Option<Uuid> {
        match self {
            Self::Row(Row { event_id, .. })
            | Self::Processed { event_id, .. }
            | Self::DeadLetter(event_id) => Some(*event_id),
            // A record without an event id cannot match any outbox row, so its bucket does not matter. Give it a random
            // id.
            Self::Record(record) => Some(record.event_id.unwrap_or_else(Uuid::new_v4)),
            _ => None,
        }
    }

    /// Returns the aggregate id or SKU by which this row or record is grouped for the per-aggregate checks. Returns
    /// `None` if none of those checks needs it.
    pub(super) fn aggregate(&self) -> Option<&str> {
        match self {
            Self::Row(row) => Some(&row.aggregate),
            Self::Record(record) => Some(&record.key),
            Self::Order(order) => Some(&order.id),
            Self::Stock(stock) => Some(&stock.sku),
            Self::Reservation { order, .. }
            | Self::Payment { order, .. }
            | Self::OpenCall { order, .. }
            | Self::LedgerEntry { order, .. }
            | Self::OpenAuthorization { order } => Some(order),
            Self::Processed { .. } | Self::DeadLetter(_) => None,
        }
    }
}

/// Whether rows and records are grouped by event id or by aggregate id. Rows and records with the same id are loaded
/// into memory and checked together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Grouping {
    ByEvent,
    ByAggregate,
}

impl Extend<Fact> for Evidence {
    fn extend<I: IntoIterator<Item = Fact>>(&mut self, facts: I) {
        facts.into_iter().for_each(|fact| self.add(fact));
    }
}

impl Evidence {
    pub(super) fn add(&mut self, fact: Fact) {
        match fact {
            Fact::Row(row) => self.rows.push(row),
            Fact::Record(record) => self.records.push(record),
            Fact::Processed { consumer, event_id } => {
                self.processed.entry(SERVICES[consumer]).or_default().extend([event_id])
            }
            Fact::DeadLetter(event_id) => self.dead.extend([event_id]),
            Fact::Order(order) => self.orders.push(order),
            Fact::Reservation { order, status } => self.reservations.extend([(order, status)]),
            Fact::Payment { order, status } => self.payments.extend([(order, status)]),
            Fact::OpenCall { order, text } => self.open_calls.push(format!("{order} {text}")),
            Fact::OpenAuthorization { order } => self.ledger.entry(order).or_default().held += 1,
            Fact::Stock(stock) => self.stock.push(stock),
            Fact::LedgerEntry { order, operation, amount_minor, currency } => {
                let totals = self.ledger.entry(order).or_default();
                match operation.as_str() {
                    "authorize" => totals.authorizations += 1,
                    "capture" => {
                        totals.captures += 1;
                        totals.net_minor += amount_minor;
                    }
                    "refund" => totals.net_minor -= amount_minor,
                    _ => {}
                }
                totals.currencies.insert(currency);
            }
        }
    }
}
