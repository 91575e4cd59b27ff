//! Compares an outbox, its inbox and its bridges with what Brew would install. A difference is called **drift**.
//!
//! The files in `expected/` describe each object of the outbox and the inbox, and name the migration that added it. A
//! test generates them from the migrations. `sql/drift/compare.sql` compares such a file with the catalogs. `migrate`
//! runs the same query to decide what to repair.

use std::{fmt, sync::OnceLock, time::Duration};

use serde::Deserialize;
use tokio_postgres::{Client, Row, types::Type};

use super::{applied_migrations, quoted};
use crate::{Error, bridge::bridges, maintenance::COLUMNS};

/// The command that repairs most drift.
pub const MIGRATE: &str = "outbox-publisher migrate";
const MIGRATE_INBOX: &str = "as the inbox's owner, run: outbox-publisher migrate --inbox --no-outbox";
pub(super) const SEQUENCE_IS_BEHIND: &str = include_str!("../../sql/drift/sequence_is_behind.sql");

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
    part: Part,
    /// The contents of a file in `expected/`.
    file: &'static str,
    parsed: OnceLock<Contents>,
    /// The command that migrates and repairs this part.
    fix: &'static str,
}

pub(crate) static OUTBOX: Expected = Expected {
    part: Part::Outbox,
    file: include_str!("../../expected/outbox.json"),
    parsed: OnceLock::new(),
    fix: MIGRATE,
};
pub(super) static INBOX: Expected = Expected {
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
struct Object {
    kind: String,
    name: String,
}

impl Expected {
    fn contents(&self) -> &Contents {
        // A test checks that the files are valid.
        self.parsed.get_or_init(|| serde_json::from_str(self.file).unwrap_or_default())
    }

    pub(crate) fn migrations(&self) -> &[String] {
        &self.contents().migrations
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

    /// Compares the objects that the `applied` migrations create.
    pub(crate) async fn compare(&self, client: &Client, applied: &[String]) -> Result<Vec<Drift>, Error> {
        let parameters = [(&self.file as _, Type::TEXT), (&applied as _, Type::TEXT_ARRAY)];
        client
            .query_typed(&compare_sql(), &parameters)
            .await?
            .iter()
            .map(|row| self.drift_from(row))
            .collect()
    }

    fn drift_from(&self, row: &Row) -> Result<Drift, Error> {
        let fix = match row.try_get::<_, Option<&str>>("repair")? {
            Some(_) => self.fix,
            None => "undo the change, or restore the table from a backup",
        };
        let object = format!("{} {}", row.try_get::<_, &str>("kind")?, row.try_get::<_, &str>("name")?);
        let drift = Drift::new(self.part, object, row.try_get::<_, &str>("change")?, fix);
        Ok(Drift { is_harmless: row.try_get("is_harmless")?, ..drift })
    }

    /// Compares an installed part, and reports its first migration that the history lacks.
    async fn drift(&self, client: &Client, applied: &[String]) -> Result<Vec<Drift>, Error> {
        let mut found = self.compare(client, applied).await?;
        // A history without the first migration is lost or unreadable, and tells nothing.
        let migrations = self.migrations();
        if let Some(position @ 1..) = migrations.iter().position(|name| !applied.contains(name)) {
            found.push(Drift::new(
                self.part,
                format!("migration {}", migrations[position]),
                "is not applied",
                self.fix,
            ));
        }
        Ok(found)
    }
}

/// The names of the outbox's tables, apart from its daily partitions and the migration history.
#[must_use]
pub fn table_names() -> Vec<String> {
    OUTBOX.names("table")
}

pub(super) fn compare_sql() -> String {
    include_str!("../../sql/drift/compare.sql")
        .replace(":describe", include_str!("../../sql/drift/describe.sql"))
}

/// One difference between the database and what Brew would install.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drift {
    /// The part that the object belongs to.
    pub part: Part,
    /// The object's kind and name, such as `table outbox_shard`.
    pub object: String,
    /// How the object differs, such as `is missing`.
    pub change: String,
    /// A command or statement that removes the difference, or else advice.
    pub fix: String,
    /// Whether events are certain to flow in spite of the difference.
    pub is_harmless: bool,
}

impl Drift {
    pub(crate) fn new(
        part: Part,
        object: impl Into<String>,
        change: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        Self { part, object: object.into(), change: change.into(), fix: fix.into(), is_harmless: false }
    }

    /// Whether the object does not exist.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        self.change == "is missing"
    }
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.object, self.change)
    }
}

/// How often a process that watches `outboxes` outboxes checks each of them. It then runs about one check per second,
/// until the interval reaches five minutes.
#[must_use]
pub fn drift_interval(outboxes: usize) -> Duration {
    Duration::from_secs(outboxes.clamp(10, 300) as u64)
}

/// Lists the drift of the outbox and the inbox in the search path, and of the outbox's bridges. Changes nothing, and
/// skips the tables that this role may not read.
///
/// # Errors
/// Returns an error if a query fails.
pub async fn drift(client: &Client) -> Result<Vec<Drift>, Error> {
    fail::fail_point!("drift-check", |_| Ok(Vec::new()));
    let applied = applied_migrations(client).await?;
    let state = "
        select to_regproc('outbox_set_source') is not null as has_outbox,
               to_regproc('inbox_accept') is not null or to_regclass('processed_outbox_ids') is not null as has_inbox,
               coalesce(has_table_privilege(to_regclass('outbox'), 'select')
                        and has_sequence_privilege(to_regclass('outbox_id_seq'), 'select'), false) as can_read";
    let state = client.query_typed_one(state, &[]).await?;
    let mut found = Vec::new();
    if state.try_get("has_outbox")? || applied.iter().any(|name| name == "outbox_0001_create_outbox") {
        found.extend(OUTBOX.drift(client, &applied).await?);
    }
    if state.try_get("has_inbox")? {
        found.extend(INBOX.drift(client, &applied).await?);
    }
    let has_columns = !found.iter().any(|drift| drift.object.starts_with("column outbox."));
    if state.try_get("has_outbox")? && state.try_get("can_read")? && has_columns {
        found.extend(stranded_rows(client).await?);
    }
    for bridge in bridges(client).await? {
        let object = format!("the bridge of {}", bridge.table);
        found.extend(
            bridge
                .problem
                .map(|problem| Drift::new(Part::Bridge, object, format!("is broken: {problem}"), bridge.fix)),
        );
    }
    Ok(found)
}

/// Finds the pending rows that newer rows would overtake, or that no publisher reads.
async fn stranded_rows(client: &Client) -> Result<Vec<Drift>, Error> {
    let mut found = Vec::new();
    if client.query_typed_one(SEQUENCE_IS_BEHIND, &[]).await?.try_get(0)? {
        let change = "is behind the stored ids, so new events can overtake pending ones";
        found.push(Drift::new(Part::Outbox, "sequence outbox_id_seq", change, MIGRATE));
    }
    for row in client.query_typed(include_str!("../../sql/drift/detached.sql"), &[]).await? {
        let table: &str = row.try_get("name")?;
        let schema: &str = row.try_get("schema")?;
        let unsent = format!("{schema}.{table} where published_at is null and discarded_at is null");
        if !client.query_typed(&format!("select from {unsent} limit 1"), &[]).await?.is_empty() {
            let fix = format!(
                "with moved as (delete from {unsent} returning *) \
                 insert into {schema}.outbox ({COLUMNS}) select {COLUMNS} from moved; \
                 update {schema}.outbox_bound set low = 0, life = life + 1; \
                 update {schema}.outbox_shard set epoch = epoch + 1;"
            );
            found.push(Drift::new(
                Part::Outbox,
                format!("partition {table}"),
                "was detached with unpublished rows",
                fix,
            ));
        }
    }
    Ok(found)
}

/// Quotes `word` for a POSIX shell, if it needs quotes.
#[must_use]
pub fn shell_word(word: &str) -> String {
    match word {
        _ if word.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) => word.to_owned(),
        _ if !word.contains(['"', '$', '`', '\\', '!']) => format!("\"{word}\""),
        _ => format!("'{}'", word.replace('\'', r"'\''")),
    }
}
