//! Tests of connector mode. `make test-debezium` compares its records with those of a real Debezium connector.

mod gaps;
mod handover;
mod maintenance;
mod options;
mod spill;
mod stream;
mod topics;
