//! Takes over an existing six-column `outbox` table while its writers keep running.
//!
//! 1. **Prepare.** Brew's outbox is installed in the staging schema `brew_adopt`. A trigger on the old table starts
//!    logging the ids of changed rows.
//! 2. **Copy.** The old rows are copied in batches. The rows that the trigger has logged are then copied again.
//! 3. **Swap.** One short transaction locks the old table and copies the last logged rows. It then renames the old
//!    table to `outbox_before_adoption` and moves the new tables into its place.
//!
//! Each step commits its progress, so an interrupted run can be repeated. `drop schema brew_adopt cascade` undoes
//! everything before the swap.

use database::{Decider, session::transaction_sql};
use tokio_postgres::Client;

use super::{expected::OUTBOX, has_foreign_table, install_sql, retry_on_locks};
use crate::{Error, admin::audit::audited_update, kafka::Inherited, migrations};

const BATCH_ROWS: i64 = 20_000;
/// The tables are swapped once fewer than this number of changed rows remain to be copied.
const SWAP_BELOW_ROWS: i64 = 5_000;

/// The statements that run before `swap.sql`. Their `statement_timeout` limits how long the swap blocks writers. The
/// new table is locked before the timeouts are set, because autovacuum may hold a lock on it for longer than the
/// timeouts allow. Waiting for autovacuum is harmless, because no writer uses the new table yet.
const SWAP_PRELUDE: &str = "
    lock table brew_adopt.outbox;
    set local lock_timeout = '500ms';
    set local statement_timeout = '1800ms';";

/// Classifies the existing table named `outbox`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Table {
    /// Brew's own outbox.
    Installed,
    /// A table that can be adopted.
    Adoptable {
        /// The number of rows.
        rows: i64,
        /// The number of rows whose `published_at` is null.
        pending: i64,
    },
    /// A table that cannot be adopted, with one sentence for each reason.
    Unsuitable(Vec<String>),
}

/// Checks whether the table named `outbox` and its rows can be adopted. Changes nothing.
pub async fn inspect(client: &Client) -> Result<Table, Error> {
    let exists = "select where to_regclass('outbox') is not null";
    if !client.query_typed(exists, &[]).await?.is_empty() && !has_foreign_table(client).await? {
        return Ok(Table::Installed);
    }
    let check_table =
        include_str!("../../sql/adopt/check_table.sql").replace(":functions", &OUTBOX.names_sql("function"));
    for check in [&check_table, include_str!("../../sql/adopt/check_rows.sql")] {
        let differences = client.query_typed(check, &[]).await?;
        if !differences.is_empty() {
            return Ok(Table::Unsuitable(
                differences.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?,
            ));
        }
    }
    let counts = "select count(*) as rows, count(*) - count(published_at) as pending from outbox";
    let counts = client.query_typed_one(counts, &[]).await?;
    Ok(Table::Adoptable { rows: counts.try_get("rows")?, pending: counts.try_get("pending")? })
}

/// Returns up to 1,000 topics of the rows of a table that is [`Table::Adoptable`].
pub async fn topics(client: &Client) -> Result<Vec<String>, Error> {
    let sql = "select distinct topic::text from outbox where topic is not null limit 1000";
    let rows = client.query_typed(sql, &[]).await?;
    Ok(rows.iter().map(|row| row.try_get("topic")).collect::<Result<_, _>>()?)
}

/// Adopts the table if it is [`Table::Adoptable`], and returns the result of [`inspect`]. `source` is the name of the
/// new outbox. The program that has published the old table's rows until now must be stopped first.
/// `layouts` are stored in the transaction of the swap.
///
/// # Errors
/// Returns an error if a statement fails. The old table is then still in use, and the call can be repeated.
pub async fn adopt(client: &Client, source: &str, layouts: &Inherited) -> Result<Table, Error> {
    let found = inspect(client).await?;
    let Table::Adoptable { rows, .. } = found else { return Ok(found) };

    let number = async |sql: &str| client.query_typed_one(sql, &[]).await?.try_get::<_, i64>(0);
    if number("select count(to_regclass('brew_adopt.progress'))").await? == 0 {
        let install = install_sql(&migrations(source), Some("brew_adopt"));
        let prepare = [
            &transaction_sql(),
            include_str!("../../sql/adopt/become_owner.sql"),
            &install,
            include_str!("../../sql/adopt/prepare.sql"),
        ];
        let prepare = prepare.concat();
        retry_on_locks(client, || client.batch_execute(&prepare)).await?;
    }
    let mut copied = 0;
    while let batch @ 1.. = number(&format!("select brew_adopt.copy_batch({BATCH_ROWS})")).await? {
        copied += batch;
        tracing::info!(copied, rows, "copying the old outbox");
    }
    client.batch_execute("analyze brew_adopt.outbox").await?;

    // Inspect the old table again, because it may have been altered during the copy.
    let found = inspect(client).await?;
    if !matches!(found, Table::Adoptable { .. }) {
        return Ok(found);
    }
    let bind = layouts.bind_sql("brew_adopt");
    let swap = [&transaction_sql(), &bind, SWAP_PRELUDE, include_str!("../../sql/adopt/swap.sql")].concat();
    retry_on_locks(client, || async {
        while number(&format!("select brew_adopt.copy_changes({BATCH_ROWS})")).await? >= SWAP_BELOW_ROWS {}
        client.batch_execute(&swap).await
    })
    .await?;
    Ok(found)
}

/// Allows partition maintenance to prune the rows that were copied from the adopted table. They then expire like any
/// other rows. Returns false if pruning them was already allowed.
pub async fn allow_pruning(client: &mut Client, decider: Decider<'_>) -> Result<bool, Error> {
    let allow = "update outbox_control set keep_through_id = null where keep_through_id is not null";
    audited_update(client, allow, &[], "prune-adopted", decider).await
}
