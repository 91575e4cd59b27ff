//! The outbox's tables.

use database::Migration;

/// Every migration of the outbox; `source` names this outbox in the `outbox-source` header, and is stored in the
/// database. It must match `[a-z][a-z0-9-]{0,62}`, which the database checks.
#[must_use]
pub fn migrations(source: &str) -> Vec<Migration> {
    let create = include_str!("../migrations/0001_create_outbox.up.sql");
    let name = source.replace('\'', "''");
    vec![
        Migration {
            name: "outbox_0001_create_outbox",
            up: format!("{create}\nselect outbox_set_source('{name}');"),
            down: include_str!("../migrations/0001_create_outbox.down.sql").to_owned(),
        },
        Migration::new(
            "outbox_0002_block_aggregates",
            include_str!("../migrations/0002_block_aggregates.up.sql"),
            include_str!("../migrations/0002_block_aggregates.down.sql"),
        ),
        Migration::new(
            "outbox_0003_count_pruned",
            include_str!("../migrations/0003_count_pruned.up.sql"),
            include_str!("../migrations/0003_count_pruned.down.sql"),
        ),
        Migration::new(
            "outbox_0004_allow_larger_payloads",
            include_str!("../migrations/0004_allow_larger_payloads.up.sql"),
            include_str!("../migrations/0004_allow_larger_payloads.down.sql"),
        ),
        Migration::new(
            "outbox_0005_first_partitions",
            include_str!("../migrations/0005_first_partitions.up.sql"),
            include_str!("../migrations/0005_first_partitions.down.sql"),
        ),
        Migration::new(
            "outbox_0006_room_for_the_mark",
            include_str!("../migrations/0006_room_for_the_mark.up.sql"),
            include_str!("../migrations/0006_room_for_the_mark.down.sql"),
        ),
        Migration::new(
            "outbox_0007_lanes",
            include_str!("../migrations/0007_lanes.up.sql"),
            include_str!("../migrations/0007_lanes.down.sql"),
        ),
        Migration::new(
            "outbox_0008_stream",
            include_str!("../migrations/0008_stream.up.sql"),
            include_str!("../migrations/0008_stream.down.sql"),
        ),
        Migration::new(
            "outbox_0009_check_what_is_written",
            include_str!("../migrations/0009_check_what_is_written.up.sql"),
            include_str!("../migrations/0009_check_what_is_written.down.sql"),
        ),
        Migration::new(
            "outbox_0010_mark_in_place",
            include_str!("../migrations/0010_mark_in_place.up.sql"),
            include_str!("../migrations/0010_mark_in_place.down.sql"),
        ),
        Migration::new(
            "outbox_0011_rules_for_writers",
            include_str!("../migrations/0011_rules_for_writers.up.sql"),
            include_str!("../migrations/0011_rules_for_writers.down.sql"),
        ),
        Migration::new(
            "outbox_0012_fewer_rules_at_an_insert",
            include_str!("../migrations/0012_fewer_rules_at_an_insert.up.sql"),
            include_str!("../migrations/0012_fewer_rules_at_an_insert.down.sql"),
        ),
        Migration::new(
            "outbox_0013_no_number_too_long_to_read",
            include_str!("../migrations/0013_no_number_too_long_to_read.up.sql"),
            include_str!("../migrations/0013_no_number_too_long_to_read.down.sql"),
        ),
        Migration::new(
            "outbox_0014_pin_search_path",
            include_str!("../migrations/0014_pin_search_path.up.sql"),
            include_str!("../migrations/0014_pin_search_path.down.sql"),
        ),
        Migration::new(
            "outbox_0015_audit_recovery",
            include_str!("../migrations/0015_audit_recovery.up.sql"),
            include_str!("../migrations/0015_audit_recovery.down.sql"),
        ),
        Migration::new(
            "outbox_0016_create_replicas",
            include_str!("../migrations/0016_create_replicas.up.sql"),
            include_str!("../migrations/0016_create_replicas.down.sql"),
        ),
        Migration::new(
            "outbox_0017_bulk_append",
            include_str!("../migrations/0017_bulk_append.up.sql"),
            include_str!("../migrations/0017_bulk_append.down.sql"),
        ),
        Migration::new(
            "outbox_0018_binary_payloads",
            include_str!("../migrations/0018_binary_payloads.up.sql"),
            include_str!("../migrations/0018_binary_payloads.down.sql"),
        ),
        Migration::new(
            "outbox_0019_keep_adopted_rows",
            include_str!("../migrations/0019_keep_adopted_rows.up.sql"),
            include_str!("../migrations/0019_keep_adopted_rows.down.sql"),
        ),
        Migration::new(
            "outbox_0020_audit_rename",
            include_str!("../migrations/0020_audit_rename.up.sql"),
            include_str!("../migrations/0020_audit_rename.down.sql"),
        ),
        Migration::new(
            "outbox_0021_check_size_on_insert",
            include_str!("../migrations/0021_check_size_on_insert.up.sql"),
            include_str!("../migrations/0021_check_size_on_insert.down.sql"),
        ),
    ]
}
