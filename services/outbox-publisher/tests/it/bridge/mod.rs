//! Tests of `outbox-publisher bridge`. A bridge is a trigger that copies rows from an application's own outbox table to
//! Brew's outbox. `make test-debezium` runs the bridge tests that need a real Debezium connector.

mod command;
mod database_work;
mod faults;
mod shapes;
mod writers;

use crate::bridged::{Bridged, DEBEZIUM_TABLE};

/// An application's own outbox table. Its previous relay set `sent_at` on each row that it had sent.
const POLLED_TABLE: &str = "
    create table events (id serial primary key, key text, topic text default 'TOPIC', body jsonb default '{}',
                         sent_at timestamptz);";
const BRIDGE_POLLED: &str = "bridge --table events --key key --topic topic --payload body --id id \
    --pending 'sent_at is null' --order-by id --done 'sent_at = now()'";
const BRIDGE_DEBEZIUM_TABLE: &str =
    "bridge --table outbox --key aggregateid --topic aggregatetype --payload payload --id id --type type";

/// The `id` header of each record, as a number.
fn ids(records: &[messaging::Received]) -> Vec<i64> {
    records.iter().map(|record| record.header("id").unwrap().parse().unwrap()).collect()
}
