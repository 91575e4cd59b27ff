//! Output, command-line options and signal handling for `brewctl`. The operator commands use this crate. So do the demo
//! and benchmark commands in `dev/lab`.
#![expect(missing_docs, reason = "clap would show the documentation of the argument types as help text")]

mod compat;
pub mod findings;
#[doc(hidden)]
pub mod internal;
pub mod interrupt;
pub mod login;
pub mod output;
pub mod profile;
pub mod selftest;
