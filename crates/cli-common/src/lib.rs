//! Output, command-line options and signal handling for `brewctl`. Both its operator commands and the demo and
//! benchmark commands in `dev/lab` use this crate.
#![expect(missing_docs, reason = "clap would show the documentation of the argument types as help text")]

mod compat;
pub mod findings;
pub mod interrupt;
pub mod login;
pub mod output;
pub mod profile;
pub mod selftest;
