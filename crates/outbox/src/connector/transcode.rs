//! Converts the stream's text from the database's encoding. The WAL sender could do that too, but one unconvertible
//! byte in any published table would then stop the stream for good.

use std::borrow::Cow;

use tokio_postgres::{Client, Statement, error::SqlState};

use super::{SourceRow, rows::CapturedRow};
use crate::{Error, pgoutput::Relation};

/// No router knows this type, so the row is parked if its record needs the column.
const UNCONVERTIBLE: &str = "text with bytes that UTF-8 cannot hold";

pub(super) struct Transcoder {
    convert: Statement,
}

impl Transcoder {
    /// Returns `None` for a UTF-8 database.
    pub(super) async fn new(client: &Client) -> Result<Option<Self>, Error> {
        if client.query_typed_one("select getdatabaseencoding() = 'UTF8'", &[]).await?.try_get(0)? {
            return Ok(None);
        }
        Ok(Some(Self { convert: client.prepare("select convert_from($1, getdatabaseencoding())").await? }))
    }

    pub(super) async fn decode<'r>(
        &self,
        client: &Client,
        row: CapturedRow<'r>,
    ) -> Result<SourceRow<'r>, Error> {
        let values = row.values()?;
        let mut source = row.with_values(vec![None; values.len()]);
        for (index, value) in values.into_iter().enumerate() {
            let Some(bytes) = value else { continue };
            let text = self.text(client, bytes).await?.unwrap_or_else(|| {
                UNCONVERTIBLE.clone_into(&mut source.table.to_mut().columns[index].type_name);
                escaped(bytes)
            });
            source.values[index] = Some(text);
        }
        Ok(source)
    }

    pub(super) async fn convert_names(&self, client: &Client, relation: &mut Relation) -> Result<(), Error> {
        for name in relation.names() {
            let text = self.text(client, name).await?.unwrap_or_else(|| escaped(name));
            *name = text.into_owned().into_bytes();
        }
        Ok(())
    }

    async fn text<'b>(&self, client: &Client, bytes: &'b [u8]) -> Result<Option<Cow<'b, str>>, Error> {
        if bytes.is_ascii() {
            return Ok(Some(String::from_utf8_lossy(bytes)));
        }
        let unconvertible = [SqlState::UNTRANSLATABLE_CHARACTER, SqlState::CHARACTER_NOT_IN_REPERTOIRE];
        match client.query_one(&self.convert, &[&bytes]).await {
            Err(error) if error.code().is_some_and(|code| unconvertible.contains(code)) => Ok(None),
            row => Ok(Some(Cow::Owned(row?.try_get(0)?))),
        }
    }
}

fn escaped(bytes: &[u8]) -> Cow<'_, str> {
    bytes.escape_ascii().to_string().into()
}
