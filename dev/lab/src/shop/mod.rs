//! Runs the whole shop as local processes: four services and two publishers.

mod customers;
mod foreground;
mod orders;
mod services;
mod steady;
mod storm;

pub(crate) use foreground::{Args, run};
pub(crate) use orders::{WatchedOrder, place_and_watch};
pub(crate) use services::{Shop, open, prepare};
pub(crate) use storm::{Args as StormArgs, run as storm};
