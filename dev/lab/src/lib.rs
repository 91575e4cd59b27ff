//! The `brewctl` commands that start the shop, put load on it, inject faults into it and benchmark it. They include
//! `load`, `storm`, `bench`, the demos and the steps of the lab tutorial.
//!
//! Each public module defines one command's arguments and its `run` function. Only `brewctl` uses this crate.
#![expect(missing_docs, reason = "clap would show the documentation of the argument types as help text")]

pub mod bench;
mod commands;
pub mod demo;
pub mod dual_write;
pub mod load;
#[cfg_attr(target_os = "linux", path = "resources/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "resources/unsupported.rs")]
mod resources;
mod sample_orders;
mod service_process;
pub mod shop;
pub mod steps;
pub mod trace;

pub use commands::{Command, run};
