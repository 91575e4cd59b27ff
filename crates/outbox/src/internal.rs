//! Items that only Brew's own crates use. They can change in any release.

pub use crate::{
    admin::compaction::{Newest, RowTopics, newest_of_keys, superseded_topics, topics_of},
    admin::finding::{Finding, Level},
    admin::holders::lingering_writer,
    admin::kafka_problems::{WaitingTopic, recent_kafka_problem, store_kafka_problem, waiting_topics},
    admin::parked::reroute,
    admin::retention::{Retained, retained},
    admin::status::{describe_pause, pause_reason},
    admin::stored_repair::store_repair,
    append::{Appended, append_with_spans},
    bridge::guess::{Guess, guesses},
    bridge::repair::{Reinstalled, RepairedBridge, pending_source_rows, reinstall, repair_bridges},
    bridge::review::{Remarks, review_mapping},
    cdc::mode::stays_polling,
    connection::{
        allow_silence, connect_as, connect_for_command, connect_for_relay, connect_with_check_interval,
        limit_silence, own_schema,
    },
    drift::{Drift, MIGRATE, Part, drift, drift_interval},
    install::{
        expected::table_names,
        install_sql_for_url,
        privileges::{grant_publisher_sql, grant_role_sql, missing_grants, run_grants},
    },
    maintenance::{
        LockPolicy, Overdue, maintain, overdue_partitions, recent_overdue, require_all_rows, store_overdue,
    },
    quote::shell_word,
    wal::check_standby_names,
};

/// The Postgres side of connector mode.
pub mod connector {
    pub use crate::connector::*;
}

/// Events that are scheduled for later.
pub mod timers {
    pub use crate::timers::*;
}
