//! Finds the captured tables, and checks that the publication delivers all their rows.

use serde::{Deserialize, Serialize};
use tokio_postgres::{
    Client,
    types::{Json, Type},
};

use super::Table;
use crate::{Error, install::drift::table_names};

/// Postgres 14 cannot publish a whole schema, and lacks this catalog.
const SCHEMA_ENTRIES: &str = "
    union all select n.oid from pg_publication_namespace n join pg_class c on c.relnamespace = n.pnnspid
               where n.pnpubid = p.oid and c.oid = ancestor";

/// What a connector reads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    pub slot: String,
    pub publication: String,
    /// The connector's own slot, if its plugin is not pgoutput. Brew then creates `slot` and `publication`.
    pub predecessor: Option<String>,
    /// A Postgres regular expression for `schema.table`.
    pub table_pattern: String,
    /// A table that lacks one of these columns is not captured.
    pub required_columns: Vec<String>,
}

/// The result of `capture.sql`.
#[derive(Serialize, Deserialize)]
pub(super) struct Capture {
    /// The OIDs of the captured tables.
    pub(super) tables: Vec<u32>,
    /// The system identifier. An LSN means nothing in another cluster.
    pub(super) cluster: i64,
    /// Differs after any change to how the captured tables are published, even if that change was undone.
    pub(super) publication_version: String,
    /// Why the slot does not get every row of the captured tables.
    #[serde(skip)]
    pub(super) omission: Option<String>,
}

impl Definition {
    /// The tables in `known` stay captured after a rename.
    pub(super) async fn capture(&self, client: &Client, known: &[u32]) -> Result<Capture, Error> {
        let has_schemas = "select to_regclass('pg_catalog.pg_publication_namespace') is not null";
        let has_schemas: bool = client.query_typed_one(has_schemas, &[]).await?.try_get(0)?;
        let sql = include_str!("../../sql/connector/capture.sql")
            .replace(":is_captured", &is_captured_sql())
            .replace(":schema_entries", if has_schemas { SCHEMA_ENTRIES } else { "" });
        let parameters = [
            (&self.table_pattern as _, Type::TEXT),
            (&self.required_columns as _, Type::TEXT_ARRAY),
            (&known as _, Type::OID_ARRAY),
            (&self.publication as _, Type::TEXT),
        ];
        let row = client.query_typed_one(&sql, &parameters).await?;
        Ok(Capture {
            tables: row.try_get("tables")?,
            cluster: row.try_get("cluster")?,
            publication_version: row.try_get("publication_version")?,
            omission: row.try_get("omission")?,
        })
    }

    /// Returns `None` if the table of this Relation message is not captured.
    pub(super) async fn describe(
        &self,
        client: &Client,
        known: &[u32],
        relation: serde_json::Value,
    ) -> Result<Option<Table>, Error> {
        let sql =
            include_str!("../../sql/connector/describe.sql").replace(":is_captured", &is_captured_sql());
        let row =
            client.query_opt(&sql, &[&self.table_pattern, &self.required_columns, &known, &relation]).await?;
        row.map(|row| Ok(row.try_get::<_, Json<Table>>(0)?.0)).transpose()
    }
}

fn is_captured_sql() -> String {
    include_str!("../../sql/connector/is_captured.sql").replace(":own_tables", &table_names().join("|"))
}

/// Describes the tables that the connector's file selects now.
pub async fn captured_tables(client: &Client, definition: &Definition) -> Result<Vec<Table>, Error> {
    let ids = definition.capture(client, &[]).await?.tables;
    let mut tables = Vec::new();
    for row in client.query(include_str!("../../sql/connector/relations.sql"), &[&ids]).await? {
        tables.extend(definition.describe(client, &ids, row.try_get(0)?).await?);
    }
    Ok(tables)
}
