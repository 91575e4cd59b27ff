//! The commands that start, load, break and measure a shop: local servers, the lab's steps, the demos, storm and bench.
//!
//! Each module has the arguments of its command and a `run` function. Only the `brew` program uses this crate.
#![expect(missing_docs, reason = "clap would show the documentation of the argument types as help text")]

pub mod bench;
pub mod demo;
pub mod dual_write;
pub mod load;
pub mod local;
#[cfg_attr(target_os = "linux", path = "resources/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "resources/unsupported.rs")]
mod resources;
pub mod shop;
pub mod steps;
pub mod trace;

pub use cli_common::{findings, interrupt, login, output, selftest};
