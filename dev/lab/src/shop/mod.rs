//! The whole shop as processes: four services, two publishers, and the infrastructure that a lab or a demo has.

mod customers;
mod foreground;
mod orders;
mod services;
mod steady;
mod storm;

pub use foreground::{Args, run};
pub(crate) use orders::{Ordered, place_and_watch};
pub(crate) use services::{Shop, ground, open};
pub use storm::{Args as StormArgs, run as storm};
