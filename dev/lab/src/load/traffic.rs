//! Chooses the order and the later requests of each customer of `brewctl load`.

use std::time::Duration;

use fastrand::Rng;
use proto::order::v1::PlaceOrderRequest;

use crate::sample_orders::{MENU, order_request};

const MAX_LINES: usize = 3;
const DECLINED_PERCENT: u8 = 5;
const SOLD_OUT_PERCENT: u8 = 5;
const REPEATED_PERCENT: u8 = 5;
const CANCELLED_PERCENT: u8 = 10;
/// The shop starts with five of these, so a customer who orders more is turned down.
const SCARCE_SKU: &str = "panettone";
/// An order takes about this long, so cancellations meet it in every state.
const MAX_CANCEL_DELAY_MS: u64 = 400;

#[derive(Clone, Copy)]
pub(crate) enum Traffic {
    /// Orders of one unit, which all succeed.
    Plain,
    Mixed {
        seed: u64,
    },
    /// Orders of one unit of a product that sells out at once.
    Rush,
}

pub(super) struct Visit {
    pub(super) request: PlaceOrderRequest,
    /// Whether the customer sends the request again, as after a lost response.
    pub(super) repeats: bool,
    pub(super) cancel_after: Option<Duration>,
}

impl Traffic {
    /// Returns the visit of customer `number`. `token` is a payment token that succeeds.
    pub(super) fn visit(self, number: u64, token: &str) -> Visit {
        let customer = format!("customer-{}", number % 20);
        let sku = match self {
            Self::Plain => MENU[number as usize % MENU.len()],
            Self::Rush => SCARCE_SKU,
            Self::Mixed { seed } => {
                let random = Rng::with_seed(Rng::with_seed(seed).u64(..) ^ number);
                return mixed_visit(random, &customer, token);
            }
        };
        Visit { request: order_request(&customer, &[(sku, 1)], token), repeats: false, cancel_after: None }
    }
}

fn mixed_visit(mut random: Rng, customer: &str, token: &str) -> Visit {
    let mut skus = MENU;
    random.shuffle(&mut skus);
    let count = random.usize(1..=MAX_LINES);
    let mut lines = Vec::from_iter(skus[..count].iter().map(|sku| (*sku, random.i32(1..=3))));
    let cancel_delay = Duration::from_millis(random.u64(..MAX_CANCEL_DELAY_MS));

    let mut happens = |percent| random.u8(..100) < percent;
    if happens(SOLD_OUT_PERCENT) {
        lines.push((SCARCE_SKU, 1000));
    }
    let token = if happens(DECLINED_PERCENT) { "tok_declined" } else { token };

    Visit {
        request: order_request(customer, &lines, token),
        repeats: happens(REPEATED_PERCENT),
        cancel_after: happens(CANCELLED_PERCENT).then_some(cancel_delay),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mix_follows_its_seed_and_has_every_kind_of_customer() {
        let visits = |seed| Vec::from_iter((0..2000).map(|n| Traffic::Mixed { seed }.visit(n, "tok_good")));
        let lines = |seed| Vec::from_iter(visits(seed).into_iter().map(|visit| visit.request.lines));
        assert_eq!(lines(1), lines(1));
        assert_ne!(lines(1), lines(2));

        let percent = |applies: fn(&Visit) -> bool| visits(1).iter().filter(|one| applies(one)).count() / 20;
        assert!((3..7).contains(&percent(|one| one.request.payment_token == "tok_declined")));
        assert!((3..7).contains(&percent(|one| one.request.lines.iter().any(|line| line.sku == SCARCE_SKU))));
        assert!((3..7).contains(&percent(|one| one.repeats)));
        assert!((8..12).contains(&percent(|one| one.cancel_after.is_some())));
        assert!((25..33).contains(&percent(|one| one.request.lines.iter().any(|line| line.sku == "mocha"))));
    }
}
