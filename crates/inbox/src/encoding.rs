//! The SQL function `inbox_text` escapes text that the database's encoding cannot hold. A query calls it itself, unless
//! Rust code must compare stored text.

use std::collections::BTreeMap;

use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};

/// Escaped text must fit into an index entry.
const MAX_ESCAPED_BYTES: usize = 1500;

/// Escapes `text` as `inbox_text` does if the database's encoding cannot represent it.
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

/// The stored forms of one batch's texts that are not ASCII.
pub(crate) struct StoredTexts(BTreeMap<String, String>);

impl StoredTexts {
    /// Runs no statement if `texts` are ASCII.
    pub(crate) async fn read(db: &impl ConnectionTrait, mut texts: Vec<&str>) -> Result<Self, DbErr> {
        let mut stored = BTreeMap::new();
        texts.retain(|text| !text.is_ascii());
        if texts.is_empty() {
            return Ok(Self(stored));
        }

        let sql = "select inbox_text(utf8) as stored
                     from unnest($1::bytea[]) with ordinality as given (utf8, number) order by number";
        let bytes = Vec::from_iter(texts.iter().map(|text| text.as_bytes().to_vec()));
        let rows = db
            .query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, [bytes.into()]))
            .await?;
        for (text, row) in texts.into_iter().zip(rows) {
            stored.insert(text.to_owned(), row.try_get("", "stored")?);
        }
        Ok(Self(stored))
    }

    pub(crate) fn of(&self, text: &str) -> String {
        self.0.get(text).map_or(text, String::as_str).to_owned()
    }
}
