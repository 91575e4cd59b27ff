//! Finds the schemas that match a pattern such as `?schema=tenant_*`.

use tokio_postgres::{Client, types::Type};

use crate::Error;

/// Selects which of the matching schemas are listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Schemas {
    /// Every schema that matches.
    All,
    /// Only the schemas in which an outbox was installed, even if it has since been damaged.
    WithOutbox,
}

/// Lists the schemas that match `pattern`, in which `*` matches any text. System schemas never match.
pub async fn matching_schemas(client: &Client, pattern: &str, which: Schemas) -> Result<Vec<String>, Error> {
    let like = pattern.replace('\\', r"\\").replace('%', r"\%").replace('_', r"\_").replace('*', "%");
    let sql = include_str!("../../sql/matching_schemas.sql");
    let rows =
        client.query_typed(sql, &[(&like, Type::TEXT), (&(which == Schemas::All), Type::BOOL)]).await?;
    Ok(rows.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?)
}

/// Finds a schema that has an outbox and is not on the search path. It suggests that the URL lacks `?schema=`.
pub async fn outbox_outside_search_path(client: &Client) -> Result<Option<String>, Error> {
    let row = client.query_typed_one("select current_schemas(false)::text[]", &[]).await?;
    let search_path: Vec<String> = row.try_get(0)?;
    let all = matching_schemas(client, "*", Schemas::WithOutbox).await?;
    Ok(all.into_iter().find(|schema| !search_path.contains(schema)))
}
