//! Test fixtures for the whole workspace.
//!
//! Each test gets its own database and topics on a real Postgres and Kafka, which it shares with other tests. A test
//! that injects faults can start a private [`Server`] or [`Broker`], or connect through a [`Proxy`]. Tests wait for
//! a condition with [`until()`], instead of sleeping for a fixed time.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a panic fails the test")]

mod broker;
mod handler;
mod history;
mod issuer;
mod kept_connections;
mod layouts;
mod local;
mod not_run;
mod observer;
mod postgres;
mod process;
mod proxy;
mod records;
mod relays;
mod server;
mod sessions;
mod shared_servers;
mod span_docs;
mod templates;
mod topics;
mod until;

pub use broker::{Broker, Second};
pub use handler::{Behaviour, Handler, PostedEvent};
pub use history::{History, history};
pub use issuer::Issuer;
pub use layouts::{move_outbox, read_by_layout, store_cut};
pub use local::{built_program, ended};
pub use not_run::{can_measure_memory, not_run};
pub use observer::{MARKER, Observer};
pub use postgres::{
    CREATE_SLOT, TestDatabase, database, database_encoded, database_without_template, named_outbox,
};
pub use process::{Service, assert_readiness_follows_database, free_address, http_get, run_to_end};
pub use proxy::{Proxy, Replies, server_of};
pub use records::{ShopRecord, TRACEPARENT, dead_letter_reasons, deliver, envelope_of, send, send_to_shop};
pub use relays::{drain, relay_options, relay_setup, set_mode, start_relay, stream};
pub use server::Server;
pub use sessions::{session_options, settle_all};
pub use shared_servers::{Jaeger, jaeger, kafka, postgres_url};
pub use span_docs::span_in_docs;
pub use topics::{commit, make_topic, progress_topic, read, topic, topic_on_two};
pub use until::{until, within};
