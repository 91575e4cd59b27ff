//! The list of the outbox's migrations.

use database::{Migration, migration};
use postgres_protocol::escape::escape_literal;

pub(super) const TIMER_GRANTS: &str = include_str!("../../migrations/0027_timers.grants.sql");
pub(super) const TOPIC_GRANTS: &str = include_str!("../../migrations/0032_kafka_layouts.grants.sql");

/// Returns every migration of the outbox.
///
/// `source` is the outbox's name. It is stored in the database and sent in the `outbox-source` header. It must match
/// `[a-z][a-z0-9-]{0,62}`, which the database checks.
#[must_use]
pub fn migrations(source: &str) -> Vec<Migration> {
    let mut create_outbox = migration!("outbox", "0001_create_outbox");
    create_outbox.up += &format!("\nselect outbox_set_source({});", escape_literal(source));
    let mut timers = migration!("outbox", "0027_timers");
    timers.up += TIMER_GRANTS;
    let mut kafka_layouts = migration!("outbox", "0032_kafka_layouts");
    kafka_layouts.up += TOPIC_GRANTS;
    vec![
        create_outbox,
        migration!("outbox", "0002_block_aggregates"),
        migration!("outbox", "0003_count_pruned"),
        migration!("outbox", "0004_allow_larger_payloads"),
        migration!("outbox", "0005_first_partitions"),
        migration!("outbox", "0006_room_for_the_mark"),
        migration!("outbox", "0007_lanes"),
        migration!("outbox", "0008_stream"),
        migration!("outbox", "0009_check_what_is_written"),
        migration!("outbox", "0010_mark_in_place"),
        migration!("outbox", "0011_rules_for_writers"),
        migration!("outbox", "0012_fewer_rules_at_an_insert"),
        migration!("outbox", "0013_no_number_too_long_to_read"),
        migration!("outbox", "0014_pin_search_path"),
        migration!("outbox", "0015_audit_recovery"),
        migration!("outbox", "0016_create_replicas"),
        migration!("outbox", "0017_bulk_append"),
        migration!("outbox", "0018_binary_payloads"),
        migration!("outbox", "0019_keep_adopted_rows"),
        migration!("outbox", "0020_audit_rename"),
        migration!("outbox", "0021_check_size_on_insert"),
        migration!("outbox", "0022_cheaper_append"),
        migration!("outbox", "0023_follow_the_schema"),
        migration!("outbox", "0024_connector_mode"),
        migration!("outbox", "0025_kafka_problem"),
        migration!("outbox", "0026_follow_up"),
        timers,
        migration!("outbox", "0028_follow_up_timers"),
        migration!("outbox", "0029_maintenance_state"),
        migration!("outbox", "0030_stream_gaps"),
        migration!("outbox", "0031_time_ordered_ids"),
        kafka_layouts,
        Migration::new(
            "outbox_0033_replayed_follow_ups",
            include_str!("../../migrations/0033_replayed_follow_ups.up.sql"),
            // Reverting restores the functions of migrations 0026 and 0028.
            concat!(
                include_str!("../../migrations/0033_replayed_follow_ups.down.sql"),
                include_str!("../../migrations/0026_follow_up.up.sql"),
                include_str!("../../migrations/0028_follow_up_timers.up.sql")
            ),
        ),
    ]
}
