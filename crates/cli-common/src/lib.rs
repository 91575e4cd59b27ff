//! The parts of `brewctl` that both the operator commands and the lab use: output, shared options and signals.
#![expect(missing_docs, reason = "clap would show the documentation of the argument types as help text")]

mod compat;
pub mod findings;
pub mod interrupt;
pub mod login;
pub mod output;
pub mod profile;
pub mod selftest;
