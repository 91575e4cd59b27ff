//! Escapes text that the database's encoding cannot hold. The result equals that of the SQL function `inbox_text`,
//! which an inbox lacks before migration 0009.

use std::collections::BTreeSet;

use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, Statement, Value};
use tokio_postgres::{Client, error::SqlState, types::Type};

/// Escaped text must fit into an index entry.
const MAX_ESCAPED_BYTES: usize = 1500;
/// Fails if Postgres cannot convert the parameter to the database's encoding.
const PROBE: &str = "select $1::text is null";

/// The stored form of `text` in a database that cannot hold it.
#[must_use]
pub fn escape_text(text: &str) -> String {
    let escape = |byte: u8| match byte {
        b'\\' => r"\\".to_owned(),
        1..=127 => char::from(byte).to_string(),
        _ => format!("\\{byte:03o}"),
    };
    let mut escaped: String = text.bytes().map(escape).collect();
    escaped.truncate(MAX_ESCAPED_BYTES);
    escaped
}

/// Returns the stored form of `text`. Call it outside a transaction, which a failed probe would abort.
pub(crate) async fn stored_text(client: &Client, text: &str) -> Result<String, tokio_postgres::Error> {
    if text.is_ascii() {
        return Ok(text.to_owned());
    }

    match client.query_typed(PROBE, &[(&text, Type::TEXT)]).await {
        Err(error) if error.code() == Some(&SqlState::UNTRANSLATABLE_CHARACTER) => Ok(escape_text(text)),
        result => result.map(|_| text.to_owned()),
    }
}

/// The texts of one batch that need escaping.
pub(crate) struct Escapes(BTreeSet<String>);

impl Escapes {
    /// Runs no statement if `texts` are ASCII.
    pub(crate) async fn find(tx: &DatabaseTransaction, mut texts: Vec<&str>) -> Result<Self, DbErr> {
        let mut found = BTreeSet::new();
        texts.retain(|text| !text.is_ascii());
        if texts.is_empty() || can_hold(tx, &texts.join(" ")).await? {
            return Ok(Self(found));
        }

        for text in BTreeSet::from_iter(texts) {
            if !can_hold(tx, text).await? {
                found.insert(text.to_owned());
            }
        }
        Ok(Self(found))
    }

    pub(crate) fn stored(&self, text: &str) -> String {
        if self.0.contains(text) { escape_text(text) } else { text.to_owned() }
    }
}

async fn can_hold(tx: &DatabaseTransaction, text: &str) -> Result<bool, DbErr> {
    tx.execute_unprepared("savepoint brew_probe").await?;
    let probe = Statement::from_sql_and_values(DbBackend::Postgres, PROBE, [Value::from(text)]);
    let is_converted = match tx.execute_raw(probe).await {
        Ok(_) => true,
        Err(error) if database::failure(&error) == database::Failure::Data => false,
        Err(error) => return Err(error),
    };

    tx.execute_unprepared("rollback to brew_probe; release brew_probe").await?;
    Ok(is_converted)
}

/// Returns the stored form of `text`, without aborting `tx`.
pub async fn stored_text_in(tx: &DatabaseTransaction, text: &str) -> Result<String, DbErr> {
    Ok(Escapes::find(tx, vec![text]).await?.stored(text))
}
