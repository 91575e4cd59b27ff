//! Checks whether a database has a current inbox that this role may read.

use inbox::{Schema, Session};
use tokio_postgres::Client;

use crate::{Database, Error, Result};

const OUTDATED_SHOP: &str =
    "the inbox lacks a migration; run the `migrate` command of its service, such as `order-service migrate`";

const IS_RECEIVER: &str = "
    select where exists (select from inbox_consumers where consumer = $1)
              or exists (select from inbox_waiting where consumer = $1)";

/// Whether the database has an inbox. Fails if the inbox lacks a migration.
pub(crate) async fn has_inbox(client: &Client) -> Result<bool> {
    let schema = Schema::read(client).await?;
    match schema.problem() {
        Some(problem) if schema == Schema::Outdated => {
            // `migrate --inbox` would leave a shop's other tables outdated, and skip its service's grants.
            let is_shop = "select to_regclass('restore_check') is not null";
            let is_shop = client.query_typed_one(is_shop, &[]).await?.try_get(0)?;
            Err(Error::InboxSchema(if is_shop { OUTDATED_SHOP } else { problem }))
        }
        _ => Ok(schema == Schema::Current),
    }
}

/// Connects to `database`, and fails unless it has a current inbox.
pub(crate) async fn open_inbox(database: &Database) -> Result<Client> {
    let client = database.open().await?;
    let has_inbox = has_inbox(&client).await?;
    match Schema::Missing.problem() {
        Some(problem) if !has_inbox => Err(Error::InboxSchema(problem)),
        _ => Ok(client),
    }
}

/// Whether there is an inbox in which this role may read a receiver's state. Fails if the inbox lacks a migration.
pub(crate) async fn can_read_receiver_tables(client: &Client) -> Result<bool> {
    Ok(has_inbox(client).await? && has_receiver_grants(client).await?)
}

/// Like [`can_read_receiver_tables`], without the check of the schema.
pub(super) async fn has_receiver_grants(client: &Client) -> Result<bool> {
    let sql = "
        select bool_and(has_table_privilege(to_regclass(name), 'select') is true)
          from unnest(array['inbox_waiting', 'inbox_consumers', 'inbox_offsets']) name";
    Ok(client.query_typed_one(sql, &[]).await?.try_get(0)?)
}

/// Whether `table` exists, and this role may read it.
pub(crate) async fn can_read(client: &Client, table: &'static str) -> Result<bool> {
    let sql = format!("select has_table_privilege(to_regclass('{table}'), 'select') is true");
    Ok(client.query_typed_one(&sql, &[]).await?.try_get(0)?)
}

/// Whether the consumer is registered or has waiting events.
pub(crate) async fn is_receiver(session: Session<'_>) -> Result<bool> {
    Ok(can_read_receiver_tables(session.client).await? && !session.query(IS_RECEIVER, &[]).await?.is_empty())
}

/// Connects to `database`, and fails unless its inbox is current and this role may read a receiver's state.
pub async fn open_migrated(database: &Database) -> Result<Client> {
    let client = database.open().await?;
    require_migrated(&client, database).await?;
    Ok(client)
}

pub(crate) async fn require_migrated(client: &Client, database: &Database) -> Result<()> {
    if !can_read_receiver_tables(client).await? {
        return Err(Error::Invalid(format!(
            "cannot read inbox_waiting, inbox_consumers and inbox_offsets in {}; check the URL and the role's \
             grants, or run `outbox-publisher migrate --inbox --no-outbox`",
            database.name
        )));
    }
    Ok(())
}
