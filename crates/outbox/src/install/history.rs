//! Reads which migrations a database has.

use database::Migration;
use tokio_postgres::Client;

use crate::Error;

/// Returns the names of the `migrations` that have not been applied.
///
/// # Errors
/// Returns an error if a query fails.
pub async fn missing_migrations(
    client: &Client,
    migrations: &[Migration],
) -> Result<Vec<&'static str>, Error> {
    let applied = applied_migrations(client).await?;
    Ok(migrations
        .iter()
        .map(|migration| migration.name)
        .filter(|name| !applied.iter().any(|done| done == name))
        .collect())
}

/// Reads the migration history, as far as this role may.
pub(crate) async fn applied_migrations(client: &Client) -> Result<Vec<String>, Error> {
    let readable = "
        select name from unnest('{outbox_migrations, seaql_migrations}'::text[]) name
         where has_table_privilege(to_regclass(name), 'select')";
    let mut applied = Vec::new();
    for table in client.query_typed(readable, &[]).await? {
        let versions = format!("select array(select version::text from {})", table.try_get::<_, &str>(0)?);
        applied.extend(client.query_typed_one(&versions, &[]).await?.try_get::<_, Vec<String>>(0)?);
    }
    Ok(applied)
}
