//! Computes the effect of a batch of order events on reservations and stock.

use std::collections::BTreeMap;

use events::{Event, OrderId};

use super::{Levels, NotReserved, Reservation};

pub(crate) type Reservations = BTreeMap<OrderId, Reservation>;

/// The state that results from a batch of events.
#[derive(Debug)]
pub(crate) struct Decision {
    /// The existing and the new reservations of the batch's orders.
    pub(crate) reservations: Reservations,
    /// The remaining quantity of each SKU.
    pub(crate) levels: Levels,
    /// The stock event to publish for each input event, in the same order. An entry is `None` if its input event
    /// changed nothing.
    pub(crate) answers: Vec<Option<Event>>,
}

/// Computes the reservations, stock levels and stock events that result from applying `events` in order. `before` must
/// contain the existing reservations of the events' orders. `levels` must contain every stocked SKU that the events can
/// affect.
pub(crate) fn decide<'e>(
    events: impl Iterator<Item = &'e Event>,
    before: &Reservations,
    mut levels: Levels,
) -> Result<Decision, NotReserved> {
    let mut reservations = before.clone();
    let answers = events.map(|event| {
        let order_id = event.order_id();
        let reservation = reservations.entry(order_id).or_insert_with(|| Reservation::new(order_id));
        reservation.apply(event, &mut levels)
    });
    let answers = answers.collect::<Result<_, _>>()?;
    Ok(Decision { reservations, levels, answers })
}
