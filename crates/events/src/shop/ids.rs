//! The ids of orders and products.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The error for a string that is not a valid id.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("`{text}` is not {wanted}")]
pub struct IdError {
    text: String,
    wanted: &'static str,
}

/// An order's id. Its text form, such as `order-42`, is also the aggregate id and the record key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct OrderId(pub i64);

impl fmt::Display for OrderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "order-{}", self.0)
    }
}

impl From<OrderId> for String {
    fn from(id: OrderId) -> Self {
        id.to_string()
    }
}

impl FromStr for OrderId {
    type Err = IdError;

    /// Accepts only the form that `Display` writes. A sign, leading zeros and spaces are all rejected.
    fn from_str(text: &str) -> Result<Self, IdError> {
        text.strip_prefix("order-")
            .and_then(|digits| digits.parse::<i64>().ok())
            .filter(|id| *id > 0)
            .map(OrderId)
            .filter(|id| id.to_string() == text)
            .ok_or_else(|| IdError {
                text: text.chars().take(64).collect(),
                wanted: "an order id like `order-42`",
            })
    }
}

impl TryFrom<String> for OrderId {
    type Error = IdError;

    fn try_from(text: String) -> Result<Self, IdError> {
        text.parse()
    }
}

/// A product's id (stock keeping unit), such as `espresso`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Sku(pub String);

impl fmt::Display for Sku {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_id_parses_only_its_canonical_form() {
        assert_eq!("order-42".parse(), Ok(OrderId(42)));
        for bad in ["42", "order-", "order-0", "order--1", "order-042", "order-+4", "Order-4", "order-4 "] {
            assert!(bad.parse::<OrderId>().is_err(), "{bad}");
        }
    }
}
