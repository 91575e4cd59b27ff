//! The inbox's migrations.

use database::{Migration, migration};

/// The inbox's migrations, in order.
#[must_use]
pub fn migrations() -> Vec<Migration> {
    // Add `if not exists` to the migrations, so that they can run again on a database that was created from a
    // schema-only dump. Such a database has the tables but no migration history. A repair also runs them again.
    let repeatable = |migration: Migration| {
        let up = migration.up.replace("create table ", "create table if not exists ");
        let up = up.replace("drop constraint ", "drop constraint if exists ");
        Migration { up: up.replace("create index ", "create index if not exists "), ..migration }
    };
    [
        migration!("inbox", "0001_create_processed_outbox_ids"),
        migration!("inbox", "0002_index_processed_at"),
        migration!("inbox", "0003_create_dead_letters"),
        migration!("inbox", "0004_audit_release"),
        migration!("inbox", "0005_sql_inbox"),
        migration!("inbox", "0006_create_offsets"),
        Migration::new(
            "inbox_0007_follow_the_schema",
            include_str!("../migrations/0007_follow_the_schema.up.sql"),
            // Reverting restores the functions of migration 0005.
            concat!(
                include_str!("../migrations/0005_sql_inbox.up.sql"),
                include_str!("../migrations/0007_follow_the_schema.down.sql")
            ),
        ),
        migration!("inbox", "0008_warn_about_young_ids"),
        Migration::new(
            "inbox_0009_waiting_events",
            include_str!("../migrations/0009_waiting_events.up.sql"),
            // Reverting restores the function of migration 0008.
            concat!(
                include_str!("../migrations/0009_waiting_events.down.sql"),
                include_str!("../migrations/0008_warn_about_young_ids.up.sql")
            ),
        ),
        migration!("inbox", "0010_pruning_problem"),
        migration!("inbox", "0011_watches"),
        migration!("inbox", "0012_advice"),
        migration!("inbox", "0013_safe_defaults"),
        migration!("inbox", "0014_order_across_partitions"),
        migration!("inbox", "0015_holds_across_partitions"),
        migration!("inbox", "0016_group_members"),
        Migration::new(
            "inbox_0017_replays_and_renames",
            include_str!("../migrations/0017_replays_and_renames.up.sql"),
            // Reverting restores the function of migration 0013.
            concat!(
                include_str!("../migrations/0017_replays_and_renames.down.sql"),
                include_str!("../migrations/0013_safe_defaults.up.sql")
            ),
        ),
    ]
    .map(repeatable)
    .into()
}
