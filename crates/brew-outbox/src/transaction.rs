//! Runs a query in the transaction of any supported database driver.

/// A parameter of a query. `None` means null.
#[derive(Debug)]
pub enum Parameter {
    /// A value of the type `text`.
    Text(Option<String>),
    /// A value of the type `bytea`.
    Bytes(Option<Vec<u8>>),
}

impl Parameter {
    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self::Text(Some(text.into()))
    }
}

/// An open transaction: `&sea_orm::DatabaseTransaction`, `&mut sqlx::PgTransaction` or `&tokio_postgres::Transaction`.
/// Pools and connections deliberately do not implement this trait. An event that is appended through them would not
/// commit atomically with the business change.
pub trait Transaction {
    /// The driver's error.
    type Error;

    /// Runs a query, and returns its single `bigint` result.
    fn query_id(
        self,
        sql: String,
        parameters: Vec<Parameter>,
    ) -> impl Future<Output = Result<i64, Self::Error>> + Send;
}

#[cfg(feature = "sea-orm")]
impl Transaction for &sea_orm::DatabaseTransaction {
    type Error = sea_orm::DbErr;

    async fn query_id(self, sql: String, parameters: Vec<Parameter>) -> Result<i64, Self::Error> {
        use sea_orm::{ConnectionTrait, DbBackend, Statement};
        let values = parameters.into_iter().map(|parameter| match parameter {
            Parameter::Text(text) => sea_orm::Value::from(text),
            Parameter::Bytes(bytes) => bytes.into(),
        });
        let statement = Statement::from_sql_and_values(DbBackend::Postgres, sql, values);
        self.query_one_raw(statement).await?.ok_or(sea_orm::DbErr::RecordNotInserted)?.try_get_by_index(0)
    }
}

#[cfg(feature = "sqlx")]
impl Transaction for &mut sqlx::PgTransaction<'_> {
    type Error = sqlx::Error;

    async fn query_id(self, sql: String, parameters: Vec<Parameter>) -> Result<i64, Self::Error> {
        let query = sqlx::query_scalar(sqlx::AssertSqlSafe(sql));
        let query = parameters.into_iter().fold(query, |query, parameter| match parameter {
            Parameter::Text(text) => query.bind(text),
            Parameter::Bytes(bytes) => query.bind(bytes),
        });
        query.fetch_one(&mut **self).await
    }
}

#[cfg(feature = "tokio-postgres")]
impl Transaction for &tokio_postgres::Transaction<'_> {
    type Error = tokio_postgres::Error;

    async fn query_id(self, sql: String, parameters: Vec<Parameter>) -> Result<i64, Self::Error> {
        use tokio_postgres::types::{ToSql, Type};
        let parameters = Vec::from_iter(parameters.iter().map(|parameter| match parameter {
            Parameter::Text(text) => (text as &(dyn ToSql + Sync), Type::TEXT),
            Parameter::Bytes(bytes) => (bytes as _, Type::BYTEA),
        }));
        self.query_typed_one(&sql, &parameters).await?.try_get(0)
    }
}
