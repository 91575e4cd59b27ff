//! Operator tasks on the whole shop: restores, stalls, recovery commands, access control and the console.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

mod access;
mod admission;
mod brewctl;
mod compacted_topics;
mod console;
mod console_health;
mod dead_letters;
mod events;
mod find;
mod follow_ups;
mod http_proxy;
mod inbox_commands;
mod isolation;
mod journal;
mod listeners;
mod moved_keys;
mod outbox_commands;
mod provider;
mod receiver;
mod recovery_commands;
mod rename;
mod repartition;
mod replay;
mod republish;
mod restart;
mod restore;
mod rust_replay;
#[path = "../shop/mod.rs"]
mod shop;
mod silence;
mod sql_inbox;
mod stalls;
