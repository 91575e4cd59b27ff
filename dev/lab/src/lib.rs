//! The `brewctl` commands that start the shop, put load on it, inject faults into it and benchmark it. They include
//! `load`, `storm`, `bench`, the demos and the steps of the lab tutorial.
//!
//! [`Command`] lists them. Each has a module with its arguments and its `run` function.
#![expect(missing_docs, reason = "clap would show the documentation of the argument types as help text")]

mod bench;
mod commands;
mod demo;
mod dual_write;
mod load;
#[cfg_attr(target_os = "linux", path = "resources/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "resources/unsupported.rs")]
mod resources;
mod sample_orders;
mod service_process;
mod shop;
mod steps;
mod trace;

pub use commands::{Command, run};
