//! Names the open transactions that hold up an outbox. The queries need no access to other roles' statistics.

use database::holders::{Holder, LOCK_HOLDERS};
use tokio_postgres::{Client, Error as DbError, Row, types::Type};

use crate::Error;

/// `tables` is an array literal.
pub(crate) async fn lock_holders(client: &Client, tables: &str) -> Result<Vec<Holder>, DbError> {
    let holder = |row: &Row| {
        Ok(Holder {
            virtualtransaction: row.try_get("virtualtransaction")?,
            description: row.try_get("description")?,
        })
    };
    client.query_typed(LOCK_HOLDERS, &[(&tables, Type::TEXT)]).await?.iter().map(holder).collect()
}

fn describe(holder: &Row) -> Result<String, DbError> {
    let Some(pid) = holder.try_get::<_, Option<i32>>("pid")? else {
        return Ok("a prepared transaction".to_owned());
    };
    let role: Option<&str> = holder.try_get("usename")?;
    let application: Option<&str> = holder.try_get("application_name")?;
    Ok(format!(
        "the transaction of process {pid} (role {:?}, application {:?})",
        role.unwrap_or_default(),
        application.unwrap_or_default()
    ))
}

/// Describes the open transaction that keeps the watermark far behind, if there is one.
pub async fn lingering_writer(client: &Client) -> Result<Option<String>, Error> {
    // A monitoring role may read only some columns, which do not include `xmin`.
    if client.query_typed("select where has_table_privilege('outbox', 'select')", &[]).await?.is_empty() {
        return Ok(None);
    }

    let Some(row) = client.query_typed_opt(include_str!("../../sql/lingering_writer.sql"), &[]).await? else {
        return Ok(None);
    };
    let ids: i64 = row.try_get("ids_behind")?;
    Ok(Some(format!(
        "{} has appended and is still open, so each poll reads up to {ids} published rows again",
        describe(&row)?
    )))
}
