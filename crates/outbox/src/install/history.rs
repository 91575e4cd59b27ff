//! Reads which migrations a database has.

use database::Migration;
use tokio_postgres::{Client, types::Type};

use super::expected::OUTBOX;
use crate::Error;

/// Checks that the outbox in the search path has every migration of this release. Apart from `migrate` and `doctor`,
/// every program needs that. The check works with any role, and passes on a newer schema.
///
/// It also passes if there is no outbox, which [`check_fixed_rows`](super::check_fixed_rows) reports.
///
/// # Errors
/// Returns [`Error::Outdated`] if a migration is missing, or an error if a query fails.
pub async fn require_current(client: &Client) -> Result<(), Error> {
    let applied = applied_migrations(client).await?;
    let is_outdated = match OUTBOX.migrations().iter().position(|name| !applied.contains(name)) {
        None => false,
        // A history without the first migration is lost or unreadable, so only the catalog can show the version.
        Some(0) => lacks_newest_column(client).await?,
        Some(_) => true,
    };
    if is_outdated { Err(Error::Outdated) } else { Ok(()) }
}

/// Whether there is an outbox, and it lacks the last column that a migration has added.
async fn lacks_newest_column(client: &Client) -> Result<bool, Error> {
    let Some(column) = OUTBOX.newest_column() else { return Ok(false) };
    let sql = "select to_regclass('outbox_shard') is not null
                      and not exists (select from pg_attribute where attrelid = to_regclass($1) and attname = $2)";
    let parameters = [(&column.parent as _, Type::TEXT), (&column.name as _, Type::NAME)];
    Ok(client.query_typed_one(sql, &parameters).await?.try_get(0)?)
}

/// Returns the names of the `migrations` that have not been applied.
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
         where has_table_privilege(to_regclass(name), 'select') and not row_security_active(to_regclass(name))";
    let mut applied = Vec::new();
    for table in client.query_typed(readable, &[]).await? {
        let versions = format!("select array(select version::text from {})", table.try_get::<_, &str>(0)?);
        applied.extend(client.query_typed_one(&versions, &[]).await?.try_get::<_, Vec<String>>(0)?);
    }
    Ok(applied)
}
