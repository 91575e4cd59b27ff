//! Items that only Brew's own crates use. They can change in any release, unless `lab` exports them.

pub use crate::service_command::service_command;

pub mod dev {
    pub use crate::dev::{Args, Running, run};
}

pub mod local {
    pub use crate::local::{Command, State, discard, free_port, run, runs, up, with_servers};
}
