//! Guesses a bridge's mapping from a table's columns and rows.

use tokio_postgres::Client;

use super::review::{JSON_HEADERS, Review, Text};
use crate::Error;

/// A row of `suggest.sql`.
pub struct Guess {
    /// The arguments of `outbox-publisher bridge`.
    pub arguments: Vec<String>,
    /// One of these columns may mean that a row must not be sent.
    pub unused_columns: Vec<String>,
    table: String,
    payload: String,
}

impl Guess {
    /// Adapts the guess to a text column's values. It never casts to JSON, which could fail a writer.
    async fn follow_rows(&mut self, client: &mut Client) -> Result<(), Error> {
        let review = Review::of(client, &self.table, &self.payload, "true").await?;
        match review.text(client, &self.table).await? {
            Text::ObjectIds => self.change("--payload", |payload| format!("lo_get({payload}::oid)")),
            Text::Json if self.arguments.iter().any(|word| word == "--headers") => {
                self.change("--headers", |own| {
                    format!("{JSON_HEADERS} || coalesce(nullif({own}::jsonb, 'null'), '{{}}')")
                });
            }
            Text::Json => self.arguments.extend(["--headers", JSON_HEADERS].map(str::to_owned)),
            Text::Other => {}
        }
        Ok(())
    }

    fn change(&mut self, flag: &str, new_value: impl Fn(&str) -> String) {
        let (pairs, _) = self.arguments.as_chunks_mut();
        for [_, value] in pairs.iter_mut().filter(|[name, _]| name == flag) {
            *value = new_value(value);
        }
    }
}

/// Returns a guess for each table that looks like an outbox.
pub async fn guesses(client: &mut Client) -> Result<Vec<Guess>, Error> {
    let mut guesses = Vec::new();
    for row in client.query_typed(include_str!("../../sql/bridge/suggest.sql"), &[]).await? {
        let mut guess = Guess {
            arguments: row.try_get("arguments")?,
            unused_columns: row.try_get("unused_columns")?,
            table: row.try_get("source")?,
            payload: row.try_get("payload")?,
        };
        guess.follow_rows(client).await?;
        guesses.push(guess);
    }
    Ok(guesses)
}
