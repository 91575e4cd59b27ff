//! An order as the API returns it.

use events::OrderLine;
use time::OffsetDateTime;

use super::saga::Saga;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Order {
    pub(crate) saga: Saga,
    pub(crate) customer: String,
    pub(crate) lines: Vec<OrderLine>,
    pub(crate) created_at: OffsetDateTime,
}
