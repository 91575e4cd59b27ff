//! Replays and renames, as a consumer sees them. `brewctl inbox replay` and `brewctl inbox rename` make these changes.

use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};

use crate::Session;

const STOP_REASON: &str =
    "select arguments, old_name, new_name, consumer_group, is_finished from inbox_stop_reason($1)";

/// Why a consumer must not consume under its name. The message includes the command that helps.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum StopReason {
    #[error(
        "a replay of `{consumer}` is unfinished; unless it is still running, finish it with \
         `brewctl inbox replay --of {} {arguments} --why REASON`",
        shell_word(consumer)
    )]
    Replaying { consumer: String, arguments: String },
    #[error(
        "the rename of `{old_name}` to `{new_name}` is unfinished; unless it is still running, finish it with \
         `brewctl inbox rename {} --of {}{}`",
        shell_word(new_name),
        shell_word(old_name),
        group.as_deref().map_or_default(|group| format!(" --group {}", shell_word(group)))
    )]
    Renaming { old_name: String, new_name: String, group: Option<String> },
    #[error(
        "`{old_name}` was renamed to `{new_name}`; use the new name, or go back with \
         `brewctl inbox rename {} --of {}`",
        shell_word(old_name),
        shell_word(new_name)
    )]
    Renamed { old_name: String, new_name: String },
}

/// A row of `inbox_stop_reason`. A replay has `arguments`, and a rename has the two names.
struct StopRow {
    arguments: Option<String>,
    old_name: Option<String>,
    new_name: Option<String>,
    group: Option<String>,
    is_finished: bool,
}

impl StopRow {
    fn reason(self, consumer: &str) -> StopReason {
        let old_name = self.old_name.unwrap_or_default();
        let new_name = self.new_name.unwrap_or_default();
        match self.arguments {
            Some(arguments) => StopReason::Replaying { consumer: consumer.to_owned(), arguments },
            None if self.is_finished => StopReason::Renamed { old_name, new_name },
            None => StopReason::Renaming { old_name, new_name, group: self.group },
        }
    }
}

/// Returns why the session's consumer must not consume. This needs no grant.
pub async fn stop_reason(session: Session<'_>) -> Result<Option<StopReason>, tokio_postgres::Error> {
    let rows = session.query(STOP_REASON, &[]).await?;
    let Some(row) = rows.first() else { return Ok(None) };
    let row = StopRow {
        arguments: row.try_get("arguments")?,
        old_name: row.try_get("old_name")?,
        new_name: row.try_get("new_name")?,
        group: row.try_get("consumer_group")?,
        is_finished: row.try_get("is_finished")?,
    };
    Ok(Some(row.reason(session.consumer)))
}

/// Like [`stop_reason`], for a SeaORM connection or transaction.
pub async fn stop_reason_on_pool(
    db: &impl ConnectionTrait,
    consumer: &str,
) -> Result<Option<StopReason>, DbErr> {
    let statement = Statement::from_sql_and_values(DbBackend::Postgres, STOP_REASON, [consumer.into()]);
    let Some(row) = db.query_one_raw(statement).await? else { return Ok(None) };
    let row = StopRow {
        arguments: row.try_get("", "arguments")?,
        old_name: row.try_get("", "old_name")?,
        new_name: row.try_get("", "new_name")?,
        group: row.try_get("", "consumer_group")?,
        is_finished: row.try_get("", "is_finished")?,
    };
    Ok(Some(row.reason(consumer)))
}

fn shell_word(text: &str) -> String {
    match text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
