//! The list of the outbox's migrations.

use database::Migration;

pub(super) const TIMER_GRANTS: &str = include_str!("../../migrations/0027_timers.grants.sql");

/// Builds the migration `outbox_NAME` from the files `NAME.up.sql` and `NAME.down.sql` in `migrations/`.
macro_rules! migration {
    ($name:literal) => {
        Migration::new(
            concat!("outbox_", $name),
            include_str!(concat!("../../migrations/", $name, ".up.sql")),
            include_str!(concat!("../../migrations/", $name, ".down.sql")),
        )
    };
}

/// Returns every migration of the outbox.
///
/// `source` is the outbox's name. It is stored in the database and sent in the `outbox-source` header. It must match
/// `[a-z][a-z0-9-]{0,62}`, which the database checks.
#[must_use]
pub fn migrations(source: &str) -> Vec<Migration> {
    let mut create_outbox = migration!("0001_create_outbox");
    create_outbox.up += &format!("\nselect outbox_set_source('{}');", source.replace('\'', "''"));
    let mut timers = migration!("0027_timers");
    timers.up += TIMER_GRANTS;
    vec![
        create_outbox,
        migration!("0002_block_aggregates"),
        migration!("0003_count_pruned"),
        migration!("0004_allow_larger_payloads"),
        migration!("0005_first_partitions"),
        migration!("0006_room_for_the_mark"),
        migration!("0007_lanes"),
        migration!("0008_stream"),
        migration!("0009_check_what_is_written"),
        migration!("0010_mark_in_place"),
        migration!("0011_rules_for_writers"),
        migration!("0012_fewer_rules_at_an_insert"),
        migration!("0013_no_number_too_long_to_read"),
        migration!("0014_pin_search_path"),
        migration!("0015_audit_recovery"),
        migration!("0016_create_replicas"),
        migration!("0017_bulk_append"),
        migration!("0018_binary_payloads"),
        migration!("0019_keep_adopted_rows"),
        migration!("0020_audit_rename"),
        migration!("0021_check_size_on_insert"),
        migration!("0022_cheaper_append"),
        migration!("0023_follow_the_schema"),
        migration!("0024_connector_mode"),
        migration!("0025_kafka_problem"),
        migration!("0026_follow_up"),
        timers,
        migration!("0028_follow_up_timers"),
        migration!("0029_maintenance_state"),
        migration!("0030_stream_gaps"),
        migration!("0031_time_ordered_ids"),
    ]
}
