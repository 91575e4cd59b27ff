//! Runs the whole shop as local processes: four services and two publishers.

mod customers;
mod foreground;
mod orders;
mod services;
mod steady;
mod storm;

pub use foreground::Args;
pub(crate) use foreground::run;
pub(crate) use orders::{WatchedOrder, place_and_watch};
pub(crate) use services::{Shop, open, prepare};
pub use storm::Args as StormArgs;
pub(crate) use storm::run as storm;
