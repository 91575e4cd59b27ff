//! The state machine of an order's stock reservation.
//!
//! A new order reserves stock either for all of its lines or for none of them. A confirmation commits the reservation.
//! A cancellation releases it. If the cancellation arrives before `order.created`, the order never reserves any stock.

use std::collections::BTreeMap;

use events::{
    Event, OrderCreated, OrderId, RejectedLine, ReservedLine, Sku, StockCommitted, StockRejected,
    StockReleased, StockReserved,
};

/// The available quantity of each SKU. A missing SKU counts as zero.
pub(crate) type Levels = BTreeMap<Sku, i64>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    /// No event of the order has been applied yet. This status is never committed to the database.
    New,
    /// All lines are reserved.
    Reserved,
    /// Nothing is reserved, because at least one order line was invalid or short of stock.
    Rejected,
    /// The order is confirmed, and the reserved stock is sold.
    Committed,
    /// The order is cancelled, and any reserved stock is available again. A late `order.created` reserves nothing.
    Released,
}

impl Status {
    const ALL: [Self; 5] = [Self::New, Self::Reserved, Self::Rejected, Self::Committed, Self::Released];

    /// Returns the value for the column `reservations.status`.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Reserved => "reserved",
            Self::Rejected => "rejected",
            Self::Committed => "committed",
            Self::Released => "released",
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|status| status.as_str() == text)
    }
}

/// One order's reservation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reservation {
    pub(crate) order_id: OrderId,
    pub(crate) status: Status,
    /// The version, which increases by one with each change.
    pub(crate) version: i64,
    /// The reserved lines. They are kept after the reservation is committed or released.
    pub(crate) lines: Vec<ReservedLine>,
}

/// An order was confirmed although its stock was never reserved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{order_id} is confirmed, but its reservation is {}", .status.as_str())]
pub(crate) struct NotReserved {
    order_id: OrderId,
    status: Status,
}

impl Reservation {
    pub(crate) fn new(order_id: OrderId) -> Self {
        Self { order_id, status: Status::New, version: 0, lines: Vec::new() }
    }

    /// Applies `event` to the reservation and to `levels`. Returns the stock event to publish, or `None` if nothing
    /// changed.
    pub(crate) fn apply(&mut self, event: &Event, levels: &mut Levels) -> Result<Option<Event>, NotReserved> {
        match event {
            Event::OrderCreated(order) => Ok(self.reserve(order, levels)),
            Event::OrderConfirmed(_) => self.commit(),
            Event::OrderCancelled(_) => Ok(self.release(levels)),
            Event::OrderCompleted(_)
            | Event::StockReserved(_)
            | Event::StockRejected(_)
            | Event::StockCommitted(_)
            | Event::StockReleased(_)
            | Event::PaymentAuthorized(_)
            | Event::PaymentDeclined(_)
            | Event::PaymentCaptured(_)
            | Event::PaymentCaptureFailed(_)
            | Event::PaymentVoided(_)
            | Event::PaymentRefunded(_) => Ok(None),
        }
    }

    /// Recovers a change that was lost in a database restore. `event` is the stock event that this service published
    /// for the change. Returns the amount to add to each SKU's stock level, or `None` if the reservation already
    /// reflects the event.
    pub(crate) fn adopt(&mut self, event: &Event) -> Option<Levels> {
        let (status, version, lines, sign) = match event {
            Event::StockReserved(event) => (Status::Reserved, event.version, event.lines.clone(), -1),
            Event::StockRejected(event) => (Status::Rejected, event.version, Vec::new(), 0),
            Event::StockCommitted(event) => (Status::Committed, event.version, self.lines.clone(), 0),
            Event::StockReleased(event) => (Status::Released, event.version, self.lines.clone(), 1),
            _ => return None,
        };
        if version <= self.version {
            return None;
        }
        (self.status, self.version, self.lines) = (status, version, lines);
        Some(self.lines.iter().map(|line| (line.sku.clone(), sign * i64::from(line.quantity))).collect())
    }

    fn reserve(&mut self, order: &OrderCreated, levels: &mut Levels) -> Option<Event> {
        if self.status != Status::New {
            return None;
        }
        let short = short_lines(order, levels);
        if !short.is_empty() || order.lines.is_empty() {
            let version = self.transition_to(Status::Rejected);
            return Some(Event::StockRejected(StockRejected { order_id: self.order_id, version, short }));
        }
        for line in &order.lines {
            if let Some(available) = levels.get_mut(&line.sku) {
                *available -= i64::from(line.quantity);
            }
        }
        let lines = order.lines.iter();
        self.lines =
            lines.map(|line| ReservedLine { sku: line.sku.clone(), quantity: line.quantity }).collect();
        let version = self.transition_to(Status::Reserved);
        let lines = self.lines.clone();
        Some(Event::StockReserved(StockReserved { order_id: self.order_id, version, lines }))
    }

    fn commit(&mut self) -> Result<Option<Event>, NotReserved> {
        match self.status {
            Status::Reserved => {
                let version = self.transition_to(Status::Committed);
                Ok(Some(Event::StockCommitted(StockCommitted { order_id: self.order_id, version })))
            }
            Status::Committed | Status::Released => Ok(None),
            status @ (Status::New | Status::Rejected) => Err(NotReserved { order_id: self.order_id, status }),
        }
    }

    fn release(&mut self, levels: &mut Levels) -> Option<Event> {
        let lines = match self.status {
            Status::Rejected | Status::Released => return None,
            Status::New => Vec::new(),
            Status::Reserved | Status::Committed => self.lines.clone(),
        };
        for line in &lines {
            *levels.entry(line.sku.clone()).or_default() += i64::from(line.quantity);
        }
        let version = self.transition_to(Status::Released);
        Some(Event::StockReleased(StockReleased { order_id: self.order_id, version, lines }))
    }

    fn transition_to(&mut self, status: Status) -> i64 {
        self.status = status;
        self.version += 1;
        self.version
    }
}

fn short_lines(order: &OrderCreated, levels: &Levels) -> Vec<RejectedLine> {
    let missing = |line: &events::OrderLine| {
        let available = levels.get(&line.sku).copied().unwrap_or(0);
        let missing = available < i64::from(line.quantity) || line.quantity < 1;
        missing.then(|| RejectedLine { sku: line.sku.clone(), wanted: line.quantity, available })
    };
    order.lines.iter().filter_map(missing).collect()
}

#[cfg(test)]
mod tests {
    use events::{CancelReason, OrderCancelled, OrderConfirmed, OrderLine};

    use super::*;

    const ID: OrderId = OrderId(1);

    fn created(lines: &[(&str, i32)]) -> Event {
        let lines = lines
            .iter()
            .map(|(sku, quantity)| OrderLine {
                sku: Sku((*sku).to_owned()),
                quantity: *quantity,
                unit_price_minor: 100,
            })
            .collect();
        let (currency, payment_token) = ("EUR".to_owned(), String::new());
        Event::OrderCreated(OrderCreated {
            order_id: ID,
            version: 1,
            customer: None,
            idempotency_key: None,
            lines,
            total_minor: 100,
            currency,
            payment_token,
        })
    }

    fn confirmed() -> Event {
        let currency = "EUR".to_owned();
        Event::OrderConfirmed(OrderConfirmed { order_id: ID, version: 2, total_minor: 100, currency })
    }

    fn cancelled() -> Event {
        let reason = CancelReason::Requested;
        Event::OrderCancelled(OrderCancelled { order_id: ID, version: 2, reason })
    }

    fn levels(of: &[(&str, i64)]) -> Levels {
        of.iter().map(|(sku, count)| (Sku((*sku).to_owned()), *count)).collect()
    }

    fn emitted_events(events: &[Event], stock: &mut Levels) -> Vec<&'static str> {
        let mut reservation = Reservation::new(ID);
        events
            .iter()
            .filter_map(|event| reservation.apply(event, stock).unwrap())
            .map(|answer| answer.event_type())
            .collect()
    }

    #[test]
    fn stock_is_reserved_only_if_every_order_line_is_available() {
        let mut stock = levels(&[("latte", 5), ("mocha", 1)]);
        assert_eq!(emitted_events(&[created(&[("latte", 2), ("mocha", 2)])], &mut stock), ["stock.rejected"]);
        assert_eq!(stock, levels(&[("latte", 5), ("mocha", 1)]));
        assert_eq!(emitted_events(&[created(&[("latte", 5)])], &mut stock), ["stock.reserved"]);
        assert_eq!(stock[&Sku("latte".to_owned())], 0);
        assert_eq!(emitted_events(&[created(&[("latte", 1)])], &mut stock), ["stock.rejected"]);
    }

    /// Covers an unknown SKU, a quantity below one, and an order without lines.
    #[test]
    fn reservation_is_rejected_for_an_invalid_order() {
        let mut stock = levels(&[("latte", 5)]);
        for lines in [&[("tea", 1)][..], &[("latte", 0)], &[("latte", -3)], &[]] {
            assert_eq!(emitted_events(&[created(lines)], &mut stock), ["stock.rejected"], "{lines:?}");
        }
        assert_eq!(stock, levels(&[("latte", 5)]));
    }

    #[test]
    fn repeated_order_events_leave_the_reservation_and_the_stock_unchanged() {
        let mut stock = levels(&[("latte", 5)]);
        let order = || created(&[("latte", 2)]);
        let events = [order(), order(), confirmed(), confirmed(), order()];
        assert_eq!(emitted_events(&events, &mut stock), ["stock.reserved", "stock.committed"]);
        assert_eq!(stock, levels(&[("latte", 3)]));
    }

    /// Covers both reserved stock and committed stock.
    #[test]
    fn cancellation_releases_the_stock_exactly_once() {
        let order = || created(&[("latte", 2)]);
        for events in
            [vec![order(), cancelled(), cancelled()], vec![order(), confirmed(), cancelled(), confirmed()]]
        {
            let mut stock = levels(&[("latte", 5)]);
            assert_eq!(emitted_events(&events, &mut stock).last(), Some(&"stock.released"));
            assert_eq!(stock, levels(&[("latte", 5)]));
        }
    }

    #[test]
    fn order_created_event_that_arrives_after_the_cancellation_reserves_no_stock() {
        let mut stock = levels(&[("latte", 5)]);
        assert_eq!(emitted_events(&[cancelled(), created(&[("latte", 2)])], &mut stock), ["stock.released"]);
        assert_eq!(stock, levels(&[("latte", 5)]));
    }

    #[test]
    fn order_confirmation_fails_if_no_stock_is_reserved() {
        let mut stock = levels(&[]);
        assert!(Reservation::new(ID).apply(&confirmed(), &mut stock).is_err());
    }
}
