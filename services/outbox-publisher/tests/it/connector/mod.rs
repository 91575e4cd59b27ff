//! Tests of connector mode. `make test-debezium` compares its records with a real Debezium connector's.

mod gaps;
mod handover;
mod layouts;
mod maintenance;
mod options;
mod spill;
mod stream;
mod topics;
