//! Runs queries with or without prepared statements, because a pooler may not support those.

use std::collections::HashMap;

use tokio::sync::Mutex;
use tokio_postgres::{
    Client, Error, Row, Statement,
    types::{ToSql, Type},
};

/// The values of a query, with their types.
pub type Parameters<'a> = [(&'a (dyn ToSql + Sync), Type)];

/// The prepared statements of one connection.
#[derive(Default)]
pub struct Statements(Mutex<HashMap<&'static str, Statement>>);

/// A connection on which one consumer's queries run.
#[derive(Clone, Copy)]
pub struct Session<'a> {
    /// The connection, which may be in a transaction.
    pub client: &'a Client,
    /// The consumer's name in the inbox.
    pub consumer: &'a str,
    /// If this is `None`, no statement is prepared.
    pub statements: Option<&'a Statements>,
}

impl<'a> Session<'a> {
    /// Creates a session that prepares no statements.
    #[must_use]
    pub fn new(client: &'a Client, consumer: &'a str) -> Self {
        Self { client, consumer, statements: None }
    }

    /// Runs `sql` with the consumer's name as `$1`, followed by `parameters`.
    pub async fn query(self, sql: &'static str, parameters: &Parameters<'_>) -> Result<Vec<Row>, Error> {
        let consumer: &Parameters<'_> = &[(&self.consumer, Type::TEXT)];
        let parameters = [consumer, parameters].concat();
        let Some(Statements(statements)) = self.statements else {
            return self.client.query_typed(sql, &parameters).await;
        };

        let (values, types): (Vec<_>, Vec<_>) = parameters.into_iter().unzip();
        let mut statements = statements.lock().await;
        if !statements.contains_key(sql) {
            statements.insert(sql, self.client.prepare_typed(sql, &types).await?);
        }
        let statement = statements[sql].clone();
        drop(statements);

        self.client.query(&statement, &values).await
    }
}
