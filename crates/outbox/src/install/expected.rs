//! What the migrations install.
//!
//! The files in `expected/` describe each object of the outbox and the inbox, and name the migration that added it. A
//! test generates them from the migrations. `sql/drift/compare.sql` compares such a file with the catalogs.

use std::sync::OnceLock;

use serde::Deserialize;

use crate::quote::quoted;

/// The command that repairs most drift.
pub const MIGRATE: &str = "outbox-publisher migrate";

const MIGRATE_INBOX: &str = "as the inbox's owner, run: outbox-publisher migrate --inbox --no-outbox";

pub(crate) const SEQUENCE_IS_BEHIND: &str = include_str!("../../sql/drift/sequence_is_behind.sql");

/// The part of an installation that has drifted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The outbox's tables and functions.
    Outbox,
    /// The inbox's tables and functions.
    Inbox,
    /// A bridge or its source table.
    Bridge,
}

/// What the migrations of the outbox or of the inbox install.
pub(crate) struct Expected {
    pub(crate) part: Part,
    /// The contents of a file in `expected/`.
    pub(crate) file: &'static str,
    parsed: OnceLock<Contents>,
    /// The command that migrates and repairs this part.
    pub(crate) fix: &'static str,
}

pub(crate) static OUTBOX: Expected = Expected {
    part: Part::Outbox,
    file: include_str!("../../expected/outbox.json"),
    parsed: OnceLock::new(),
    fix: MIGRATE,
};

pub(crate) static INBOX: Expected = Expected {
    part: Part::Inbox,
    file: include_str!("../../expected/inbox.json"),
    parsed: OnceLock::new(),
    fix: MIGRATE_INBOX,
};

#[derive(Default, Deserialize)]
struct Contents {
    migrations: Vec<String>,
    objects: Vec<Object>,
}

#[derive(Deserialize)]
pub(super) struct Object {
    kind: String,
    pub(super) name: String,
    /// The table of a column.
    pub(super) parent: Option<String>,
    /// The migration that added the object.
    since: String,
}

impl Expected {
    fn contents(&self) -> &Contents {
        // A test checks that the files are valid.
        self.parsed.get_or_init(|| serde_json::from_str(self.file).unwrap_or_default())
    }

    pub(crate) fn migrations(&self) -> &[String] {
        &self.contents().migrations
    }

    /// Returns one of the columns that were added last.
    pub(super) fn newest_column(&self) -> Option<&Object> {
        let columns = self.contents().objects.iter().filter(|object| object.kind == "column");
        columns.max_by_key(|column| &column.since)
    }

    /// Returns the file as an SQL literal. It starts with a line break, because Flyway reads `${` as a placeholder.
    pub(super) fn literal(&self) -> String {
        quoted(&format!("\n{}", self.file))
    }

    fn names(&self, kind: &str) -> Vec<String> {
        self.contents()
            .objects
            .iter()
            .filter(|object| object.kind == kind)
            .map(|object| object.name.clone())
            .collect()
    }

    /// Returns the names of the objects of `kind`, such as `table`, as an SQL array.
    pub(super) fn names_sql(&self, kind: &str) -> String {
        format!("'{{{}}}'::text[]", self.names(kind).join(", "))
    }
}

/// The names of the outbox's tables, apart from its daily partitions and the migration history.
#[must_use]
pub fn table_names() -> Vec<String> {
    OUTBOX.names("table")
}

pub(crate) fn compare_sql() -> String {
    include_str!("../../sql/drift/compare.sql")
        .replace(":describe", include_str!("../../sql/drift/describe.sql"))
}
