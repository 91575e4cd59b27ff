//! For tests only: a database per test and topics per test, on the real Postgres and Kafka that `make test` starts;
//! relays in small; and waiting for a condition instead of for a time.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test that cannot go on fails")]

mod broker;
mod history;
mod issuer;
mod local;
mod postgres;
mod process;
mod proxy;
mod records;
mod relays;
mod server;
mod sessions;
mod span_docs;
mod topics;
mod until;

pub use broker::{Broker, Second};
pub use history::{History, history};
pub use issuer::Issuer;
pub use postgres::{TestDatabase, database, database_encoded};
pub use process::{Service, asked, free_address, ready_while_the_database_is_there, run_to_end};
pub use proxy::{Proxy, Replies, server_of};
pub use records::send;
pub use relays::{drain, relay_options, relay_setup, set_mode, start_relay, stream};
pub use server::Server;
pub use sessions::{session_options, settle_all};
pub use span_docs::span_in_docs;
pub use topics::{kafka, make_topic, progress_topic, read, topic, topic_on_two};
pub use until::until;

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set: run the tests by `make test`"))
}
