//! Validates a requested order, prices it from the menu, and builds its `order.created` event.

use std::collections::{BTreeMap, BTreeSet};

use events::{Event, OrderCreated, OrderId, OrderLine, Sku};
use sha2::{Digest, Sha256};
use time::OffsetDateTime;

use super::{Invalid, Order, OrderStatus, PaymentAnswer, Saga, StockAnswer};

const MAX_CUSTOMER_CHARS: usize = 200;
const MAX_TOKEN_CHARS: usize = 100;
const MAX_LINES: usize = 100;
const MAX_QUANTITY: i32 = 1000;
const MAX_SKU_BYTES: usize = 64;
const KEY_LENGTH: std::ops::RangeInclusive<usize> = 16..=255;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RequestedLine {
    pub(crate) sku: Sku,
    pub(crate) quantity: i32,
}

/// The price of a SKU on the menu.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MenuItem {
    /// The unit price in minor units, such as cents. It is greater than zero.
    pub(crate) price_minor: i64,
    /// The ISO 4217 currency code.
    pub(crate) currency: String,
}

/// A validated order request that has not been checked against the menu yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewOrder {
    customer: String,
    lines: Vec<RequestedLine>,
    idempotency_key: String,
    payment_token: String,
}

impl NewOrder {
    /// Runs every check that does not need the menu. The error names the first invalid field.
    pub(crate) fn parse(
        customer: String,
        lines: Vec<RequestedLine>,
        idempotency_key: String,
        payment_token: String,
    ) -> Result<Self, Invalid> {
        check_text("customer", &customer, MAX_CUSTOMER_CHARS)?;
        if lines.is_empty() || lines.len() > MAX_LINES {
            return Err(Invalid::new("lines", format!("must be 1 to {MAX_LINES}, not {}", lines.len())));
        }
        let mut seen = BTreeSet::new();
        for (position, line) in lines.iter().enumerate() {
            check_text(&format!("lines[{position}].sku"), &line.sku.0, MAX_SKU_BYTES)?;
            if !(1..=MAX_QUANTITY).contains(&line.quantity) {
                let problem = format!("must be 1 to {MAX_QUANTITY}, not {}", line.quantity);
                return Err(Invalid::new(format!("lines[{position}].quantity"), problem));
            }
            if !seen.insert(&line.sku) {
                let problem = format!(
                    "`{}` already appears in an earlier line; increase that line's quantity instead",
                    line.sku
                );
                return Err(Invalid::new(format!("lines[{position}].sku"), problem));
            }
        }
        let visible = idempotency_key.bytes().all(|byte| byte.is_ascii_graphic());
        if !visible || !KEY_LENGTH.contains(&idempotency_key.len()) {
            let problem = "must be 16 to 255 visible ASCII characters";
            return Err(Invalid::new("idempotency_key", problem));
        }
        if !payment_token.is_empty() {
            check_text("payment_token", &payment_token, MAX_TOKEN_CHARS)?;
        }
        Ok(Self { customer, lines, idempotency_key, payment_token })
    }

    /// Returns the request that placed `order`, or `None` if the event lacks the customer or the idempotency key.
    pub(crate) fn from_event(order: &OrderCreated) -> Option<Self> {
        let lines =
            order.lines.iter().map(|line| RequestedLine { sku: line.sku.clone(), quantity: line.quantity });
        let (customer, key) = (order.customer.clone()?, order.idempotency_key.clone()?);
        Self::parse(customer, lines.collect(), key, order.payment_token.clone()).ok()
    }

    pub(crate) fn skus(&self) -> Vec<String> {
        self.lines.iter().map(|line| line.sku.0.clone()).collect()
    }

    /// Returns the idempotency key that the client sent.
    pub(crate) fn idempotency_key(&self) -> &str {
        &self.idempotency_key
    }

    /// Returns the forms in which the idempotency key can be stored. Different customers may use the same key, but the
    /// key column is unique. The first customer's key is stored unchanged, and a later customer's has that customer's
    /// name appended. That form contains a space, which a client's key may not contain, so the two cannot collide.
    pub(crate) fn stored_keys(&self) -> [String; 2] {
        [self.idempotency_key.clone(), format!("{} {}", self.idempotency_key, self.customer)]
    }

    pub(crate) fn customer(&self) -> &str {
        &self.customer
    }

    /// Returns whether this request has the same body as the request that placed `order`. `fingerprint` is the hash of
    /// that earlier request. The hash depends on the sequence of the lines, so this request's lines are first put in
    /// the same sequence as the lines of `order`.
    pub(crate) fn repeats(&self, order: &Order, fingerprint: &[u8]) -> bool {
        let mut sorted = self.clone();
        sorted.lines.sort_by_key(|line| order.lines.iter().position(|stored| stored.sku == line.sku));
        sorted.fingerprint() == fingerprint
    }

    /// Hashes the request body, to detect an idempotency key that is reused for a different request.
    pub(crate) fn fingerprint(&self) -> Vec<u8> {
        let mut hash = Sha256::new();
        // Each string is prefixed with its length, so that different bodies cannot produce the same bytes.
        let mut text = |text: &str| {
            hash.update((text.len() as u64).to_be_bytes());
            hash.update(text.as_bytes());
        };
        text(&self.customer);
        text(&self.payment_token);
        for line in &self.lines {
            text(&line.sku.0);
            text(&line.quantity.to_string());
        }
        hash.finalize().to_vec()
    }

    /// Fails if a SKU is not on the menu, if the lines have different currencies, or if the total overflows.
    pub(crate) fn price(&self, menu: &BTreeMap<Sku, MenuItem>) -> Result<PricedOrder<'_>, Invalid> {
        let mut priced = Vec::with_capacity(self.lines.len());
        let mut total: i64 = 0;
        let mut currency: Option<String> = None;
        for (position, line) in self.lines.iter().enumerate() {
            let field = format!("lines[{position}].sku");
            let Some(item) = menu.get(&line.sku) else {
                return Err(Invalid::new(field, format!("`{}` is not on the menu", line.sku)));
            };
            if currency.get_or_insert_with(|| item.currency.clone()) != &item.currency {
                return Err(Invalid::new(field, "is priced in a different currency than the earlier lines"));
            }
            let sum = item.price_minor.checked_mul(i64::from(line.quantity));
            total = sum
                .and_then(|sum| total.checked_add(sum))
                .ok_or_else(|| Invalid::new("lines", "the total price is too large"))?;
            priced.push(OrderLine {
                sku: line.sku.clone(),
                quantity: line.quantity,
                unit_price_minor: item.price_minor,
            });
        }
        let currency = currency.ok_or_else(|| Invalid::new("lines", "must not be empty"))?;
        Ok(PricedOrder { request: self, lines: priced, total_minor: total, currency })
    }
}

/// A validated and priced order that has no id yet.
#[derive(Debug, Clone)]
pub(crate) struct PricedOrder<'a> {
    pub(crate) request: &'a NewOrder,
    pub(crate) lines: Vec<OrderLine>,
    /// The total price of all lines, in minor units.
    pub(crate) total_minor: i64,
    /// The ISO 4217 currency code.
    pub(crate) currency: String,
}

impl PricedOrder<'_> {
    /// Returns the pending order and its `order.created` event.
    pub(crate) fn place(self, id: OrderId, created_at: OffsetDateTime) -> (Order, Event) {
        let Self { request, lines, total_minor, currency } = self;
        let saga = Saga {
            order_id: id,
            total_minor,
            currency: currency.clone(),
            status: OrderStatus::Pending,
            stock: StockAnswer::None,
            payment: PaymentAnswer::None,
            cancel_reason: None,
            version: 1,
        };
        let event = Event::OrderCreated(OrderCreated {
            order_id: id,
            version: saga.version,
            customer: Some(request.customer.clone()),
            idempotency_key: Some(request.idempotency_key.clone()),
            lines: lines.clone(),
            total_minor,
            currency,
            payment_token: request.payment_token.clone(),
        });
        (Order { saga, customer: request.customer.clone(), lines, created_at }, event)
    }
}

/// Checks that `text` is not blank, has at most `max_chars` characters, and has no control characters. Postgres cannot
/// store U+0000, and the other control characters do not belong in names or logs.
fn check_text(field: &str, text: &str, max_chars: usize) -> Result<(), Invalid> {
    let count = text.chars().count();
    if text.trim().is_empty() {
        Err(Invalid::new(field, "must not be empty"))
    } else if count > max_chars {
        Err(Invalid::new(field, format!("must be at most {max_chars} characters, not {count}")))
    } else if text.chars().any(char::is_control) {
        Err(Invalid::new(field, "must not contain control characters such as U+0000"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "0123456789abcdef";

    fn line(sku: &str, quantity: i32) -> RequestedLine {
        RequestedLine { sku: Sku(sku.to_owned()), quantity }
    }

    fn item(price_minor: i64, currency: &str) -> MenuItem {
        MenuItem { price_minor, currency: currency.to_owned() }
    }

    fn refused(customer: &str, lines: Vec<RequestedLine>, key: &str) -> String {
        NewOrder::parse(customer.to_owned(), lines, key.to_owned(), String::new()).unwrap_err().field
    }

    #[test]
    fn validation_errors_name_the_invalid_field() {
        let good = || vec![line("latte", 1)];
        assert_eq!(refused("", good(), KEY), "customer");
        assert_eq!(refused(" \t", good(), KEY), "customer");
        assert_eq!(refused("a\0b", good(), KEY), "customer");
        assert_eq!(refused(&"x".repeat(1_000_000), good(), KEY), "customer");
        assert_eq!(refused("ada", vec![], KEY), "lines");
        let many = (0..101).map(|n| line(&format!("sku-{n}"), 1)).collect();
        assert_eq!(refused("ada", many, KEY), "lines");
        for quantity in [0, -1, 1001, i32::MAX, i32::MIN] {
            let lines = vec![line("latte", 1), line("mocha", quantity)];
            assert_eq!(refused("ada", lines, KEY), "lines[1].quantity");
        }
        assert_eq!(refused("ada", vec![line("latte", 1), line("latte", 2)], KEY), "lines[1].sku");
        assert_eq!(refused("ada", vec![line("la\0tte", 1)], KEY), "lines[0].sku");
        for key in ["", "short", "with space in the middle", "sch\u{f6}n-0123456789abcdef", &"k".repeat(256)]
        {
            assert_eq!(refused("ada", good(), key), "idempotency_key", "{key}");
        }
    }

    /// Covers an overflowing total, an unknown SKU and mixed currencies. Also checks that the total of a valid order is
    /// the sum of its lines.
    #[test]
    fn order_that_cannot_be_priced_is_rejected() {
        let order = |lines| NewOrder::parse("ada".to_owned(), lines, KEY.to_owned(), String::new()).unwrap();
        let menu = BTreeMap::from([
            (Sku("latte".to_owned()), item(420, "EUR")),
            (Sku("mocha".to_owned()), item(450, "EUR")),
            (Sku("gold".to_owned()), item(i64::MAX / 2, "EUR")),
            (Sku("bagel".to_owned()), item(1, "USD")),
        ]);
        let valid = order(vec![line("latte", 2), line("mocha", 1)]);
        let priced = valid.price(&menu).unwrap();
        assert_eq!((priced.total_minor, priced.currency.as_str()), (1290, "EUR"));
        assert_eq!(order(vec![line("gold", 3)]).price(&menu).unwrap_err().field, "lines");
        assert_eq!(order(vec![line("tea", 1)]).price(&menu).unwrap_err().field, "lines[0].sku");
        let mixed = order(vec![line("latte", 1), line("bagel", 1)]);
        assert_eq!(mixed.price(&menu).unwrap_err().field, "lines[1].sku");
    }

    #[test]
    fn different_request_bodies_have_different_fingerprints() {
        let order = |customer: &str, lines| {
            NewOrder::parse(customer.to_owned(), lines, KEY.to_owned(), String::new()).unwrap().fingerprint()
        };
        let base = order("ada", vec![line("latte", 1), line("mocha", 2)]);
        assert_eq!(base, order("ada", vec![line("latte", 1), line("mocha", 2)]));
        assert_ne!(base, order("adal", vec![line("atte", 1), line("mocha", 2)]));
        assert_ne!(base, order("ada", vec![line("latte", 2), line("mocha", 1)]));
        assert_ne!(base, order("bob", vec![line("latte", 1), line("mocha", 2)]));
    }
}
