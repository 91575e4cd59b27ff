//! `brewctl dev` and `brewctl local`, which run Postgres, Kafka and Brew on a developer's machine.
#![expect(missing_docs, reason = "clap would show the documentation of the argument types as help text")]

pub mod arguments;
pub mod dev;
pub mod interrupt;
pub mod local;
pub mod profile;
mod service_command;
pub mod spring;

pub use service_command::service_command;
