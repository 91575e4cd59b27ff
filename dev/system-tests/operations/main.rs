//! Restores, stalls and recovery commands on the whole shop.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test that cannot go on fails")]

mod access;
mod commands;
mod console;
mod find;
mod journal;
mod proxy;
mod restore;
#[path = "../shop/mod.rs"]
mod shop;
mod stalls;
