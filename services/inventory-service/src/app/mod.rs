//! The use cases, one per file. Each has the same steps: begin, load, decide, store and append, commit.

mod apply_orders;
mod find_stock;
mod rebuild;
mod restock;

pub(crate) use apply_orders::apply;
pub use apply_orders::apply_orders;
pub use find_stock::{get_stock, list_stock};
pub(crate) use rebuild::Rebuilder;
pub use restock::restock;
pub(crate) use restock::restock_as;
