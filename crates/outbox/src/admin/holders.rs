//! Names the open transactions that hold up an outbox. The queries need no access to other roles' statistics.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_postgres::{Client, Error as DbError, Row, types::Type};

use crate::Error;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Lists the other transactions that have a lock on the outbox. If `$1` is not null, it lists only those among `$1`.
const HOLDERS: &str = "
    select virtualtransaction, pid, usename::text, application_name
      from pg_locks left join pg_stat_activity using (pid)
     where relation = 'outbox'::regclass and database = (select oid from pg_database where datname = current_database())
       and granted and pid is distinct from pg_backend_pid() and ($1 is null or virtualtransaction = any ($1))";

/// Waits until the transactions that use the outbox now have ended. Describes one of them if that takes over `limit`.
pub(crate) async fn lasting_holder(client: &Client, limit: Duration) -> Result<Option<String>, DbError> {
    let deadline = Instant::now() + limit;
    let mut watched: Option<Vec<String>> = None;
    loop {
        let holders = client.query_typed(HOLDERS, &[(&watched, Type::TEXT_ARRAY)]).await?;
        if holders.is_empty() || Instant::now() > deadline {
            return holders.first().map(describe).transpose();
        }

        watched =
            Some(holders.iter().map(|row| row.try_get("virtualtransaction")).collect::<Result<_, _>>()?);
        sleep(POLL_INTERVAL).await;
    }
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
