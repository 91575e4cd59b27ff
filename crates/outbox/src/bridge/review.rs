//! Finds a mapping that is valid SQL, but would not publish the table's new rows or their content.

use tokio_postgres::{Client, error::SqlState, types::Type};

use super::Mapping;

/// The value of `--headers` for a text column that holds JSON.
pub(super) const JSON_HEADERS: &str = "jsonb_build_object('content-type', 'application/json')";

/// What the catalogs show about a mapping.
pub(super) struct Review {
    /// The payload's column, if it has the type `oid`.
    pub(super) object_column: Option<String>,
    text_column: Option<String>,
    /// Describes a column's default that `--pending` excludes.
    other_default: Option<String>,
}

/// What the values of a text column are.
#[derive(PartialEq, Eq)]
pub(super) enum Text {
    Json,
    /// Hibernate stores a `@Lob` string in this way.
    ObjectIds,
    Other,
}

impl Review {
    pub(super) async fn of(
        client: &Client,
        table: &str,
        payload: &str,
        pending: &str,
    ) -> Result<Self, tokio_postgres::Error> {
        let values = [(&table as _, Type::TEXT), (&payload as _, Type::TEXT), (&pending as _, Type::TEXT)];
        let row = client.query_typed_one(include_str!("../../sql/bridge/review.sql"), &values).await?;
        Ok(Self {
            object_column: row.try_get("object_column")?,
            text_column: row.try_get("text_column")?,
            other_default: row.try_get("other_default")?,
        })
    }

    /// Describes why a new row would not be published, unless its writer overrides a default.
    pub(super) fn unpublished_rows(&self) -> Option<String> {
        let default = self.other_default.as_ref()?;
        Some(format!("{default}, so --pending is false for a new row, and that row is never published"))
    }

    /// Judges the payload's column by a few rows.
    pub(super) async fn text(&self, client: &mut Client, table: &str) -> Result<Text, tokio_postgres::Error> {
        let Some(column) = &self.text_column else { return Ok(Text::Other) };
        let sql = format!(
            "select value, exists (select from pg_largeobject_metadata
                                    where oid = substring(value from '^\\d{{1,9}}$')::oid)
               from (select {column}::text as value from {table} where octet_length({column}) < 100000 limit 20) sample"
        );

        let tx = database::session::begin(client).await?;
        // A policy would run the code of the table's owner with this login's privileges.
        tx.batch_execute("set local row_security = off; set local statement_timeout = '5s'").await?;
        let rows = match tx.query_typed(&sql, &[]).await {
            Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Vec::new(),
            rows => rows?,
        };
        tx.rollback().await?;

        let is_json = |value: &str| {
            value.trim_start().starts_with(['{', '['])
                && serde_json::from_str::<serde::de::IgnoredAny>(value).is_ok()
        };
        Ok(if rows.is_empty() {
            Text::Other
        } else if rows.iter().all(|row| row.try_get("exists").unwrap_or(false)) {
            Text::ObjectIds
        } else if rows.iter().all(|row| row.try_get("value").is_ok_and(is_json)) {
            Text::Json
        } else {
            Text::Other
        })
    }
}

/// Describes a payload that is only the id of a large object.
pub(super) fn sends_object_id(expression: &str) -> String {
    format!("--payload is the number of a large object, and not its content; use lo_get({expression})")
}

/// The result of [`review_mapping`].
#[derive(Default)]
pub struct Remarks {
    /// Why rows or their content would not be published.
    pub objections: Vec<String>,
    /// How consumers could read the records more easily.
    pub hints: Vec<String>,
}

/// Compares `mapping` with the defaults and the rows of `table`, which is a quoted name with its schema.
pub async fn review_mapping(
    client: &mut Client,
    table: &str,
    mapping: &Mapping,
) -> Result<Remarks, tokio_postgres::Error> {
    let review = Review::of(client, table, &mapping.payload, mapping.pending()).await?;
    let mut remarks = Remarks { objections: Vec::from_iter(review.unpublished_rows()), hints: Vec::new() };

    let sets_type = mapping.headers.as_ref().is_some_and(|headers| headers.contains("content-type"));
    match review.text(client, table).await? {
        Text::ObjectIds => remarks.objections.push(sends_object_id(&format!("{}::oid", mapping.payload))),
        Text::Json if !sets_type => remarks.hints.push(format!(
            "the payloads are JSON, but their records would say text/plain; add --headers \"{JSON_HEADERS}\""
        )),
        Text::Json | Text::Other => {}
    }
    Ok(remarks)
}
