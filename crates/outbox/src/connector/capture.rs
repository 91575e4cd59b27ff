//! Reads the captured tables and their publication from the catalog.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tokio_postgres::{
    Client,
    types::{Json, Type},
};

use super::{
    Table,
    coverage::{Catalog, Leaf},
};
use crate::{Error, install::expected::table_names};

/// Postgres 14 cannot publish a whole schema, and lacks this catalog.
const SCHEMA_ENTRIES: &str = "
    union all select n.oid, n.xmin, false, false
                from pg_publication_namespace n join pg_class c on c.relnamespace = n.pnnspid
               where n.pnpubid = p.oid and c.oid = ancestor";

/// What a connector reads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// The replication slot that Brew reads.
    pub slot: String,
    /// The slot's publication.
    pub publication: String,
    /// The connector's own slot, if its plugin is not pgoutput. Brew then creates `slot` and `publication`.
    pub predecessor: Option<String>,
    /// A Postgres regular expression for `schema.table`.
    pub table_pattern: String,
    /// A table that lacks one of these columns is not captured.
    pub required_columns: Vec<String>,
}

impl Definition {
    /// The tables in `known` stay captured after a rename.
    pub(super) async fn catalog(&self, client: &Client, known: &[u32]) -> Result<Catalog, Error> {
        let has_schemas = "select to_regclass('pg_catalog.pg_publication_namespace') is not null";
        let has_schemas: bool = client.query_typed_one(has_schemas, &[]).await?.try_get(0)?;
        let sql = include_str!("../../sql/connector/catalog.sql")
            .replace(":is_captured", &is_captured_sql())
            .replace(":schema_entries", if has_schemas { SCHEMA_ENTRIES } else { "" });
        let parameters = [
            (&self.table_pattern as _, Type::TEXT),
            (&self.required_columns as _, Type::TEXT_ARRAY),
            (&known as _, Type::OID_ARRAY),
            (&self.publication as _, Type::TEXT),
            (&self.slot as _, Type::TEXT),
        ];
        let row = client.query_typed_one(&sql, &parameters).await?;
        Ok(row.try_get::<_, Json<Catalog>>(0)?.0)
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
    let catalog = definition.catalog(client, &[]).await?;
    let ids = if catalog.has_inserts { catalog.delivered_tables() } else { catalog.tables };

    let mut tables = Vec::new();
    for row in client.query(include_str!("../../sql/connector/relations.sql"), &[&ids]).await? {
        tables.extend(definition.describe(client, &ids, row.try_get(0)?).await?);
    }
    Ok(tables)
}

/// Names the tables that `table.include.list` selects, but whose rows the slot does not get.
pub async fn unpublished_tables(client: &Client, definition: &Definition) -> Result<Vec<String>, Error> {
    let catalog = definition.catalog(client, &[]).await?;
    let applies = catalog.has_list && catalog.has_inserts;
    Ok(catalog
        .leaves
        .into_iter()
        .filter(|leaf| applies && !leaf.is_delivered())
        .map(|leaf| leaf.name)
        .collect())
}

/// Describes the publication's row filters on the captured tables.
pub async fn row_filters(client: &Client, definition: &Definition) -> Result<BTreeSet<String>, Error> {
    let catalog = definition.catalog(client, &[]).await?;
    Ok(catalog.leaves.iter().filter(|leaf| leaf.has_row_filter()).map(Leaf::describe_filter).collect())
}
