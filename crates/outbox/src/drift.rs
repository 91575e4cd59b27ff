//! Compares an outbox, its inbox and its bridges with their expected definitions. A difference is **drift**.
//! `migrate` runs the same comparison to decide what to repair.

use std::{fmt, time::Duration};

use tokio_postgres::{Client, Row, types::Type};

pub use crate::install::expected::{MIGRATE, Part};
use crate::{
    Error,
    bridge::bridges,
    install::{
        expected::{Expected, INBOX, OUTBOX, SEQUENCE_IS_BEHIND, compare_sql},
        history::applied_migrations,
    },
    maintenance::COLUMNS,
};

/// One difference from the expected definitions.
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
        if let Some(problem) = bridge.problem {
            found.push(Drift::new(Part::Bridge, object, format!("is broken: {problem}"), bridge.fix));
        }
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
    for row in client.query_typed(include_str!("../sql/drift/detached.sql"), &[]).await? {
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
            let change = "was detached with unpublished rows";
            found.push(Drift::new(Part::Outbox, format!("partition {table}"), change, fix));
        }
    }
    Ok(found)
}

impl Expected {
    /// Compares the objects that the `applied` migrations create.
    pub(crate) async fn compare(&self, client: &Client, applied: &[String]) -> Result<Vec<Drift>, Error> {
        let parameters = [(&self.file as _, Type::TEXT), (&applied as _, Type::TEXT_ARRAY)];
        let rows = client.query_typed(&compare_sql(), &parameters).await?;
        rows.iter().map(|row| self.drift_from(row)).collect()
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
        // A history without the first migration is lost or unreadable, and shows nothing.
        let migrations = self.migrations();
        if let Some(position @ 1..) = migrations.iter().position(|name| !applied.contains(name)) {
            let object = format!("migration {}", migrations[position]);
            found.push(Drift::new(self.part, object, "is not applied", self.fix));
        }
        Ok(found)
    }
}
