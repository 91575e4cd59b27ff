//! payment-gateway simulates an external payment provider for development and tests. It has its own ledger and can
//! inject faults.

pub mod settings;

mod fault_injection;
mod http;
mod rules;
mod serve;
mod store;

pub use serve::{Error, migrations, serve};
