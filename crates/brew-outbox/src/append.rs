//! Appends an event in the caller's transaction. Writers in other languages call the same SQL functions as this module.

use serde_json::{Map, Value};

use crate::Error;

/// An event to append.
#[derive(Debug, Clone)]
#[must_use]
pub struct Event {
    topic: String,
    aggregate_id: String,
    /// The record's value, or `None` for a tombstone.
    payload: Option<Vec<u8>>,
    /// The content type of a binary payload. It is `None` for a JSON event, and empty for a tombstone.
    content_type: Option<String>,
    event_type: Option<String>,
    pub(crate) headers: Map<String, Value>,
    schema: Option<String>,
}

impl Event {
    /// Creates an event with a JSON payload. `aggregate_id` becomes the record's key. Events with the same
    /// `aggregate_id` are published in order.
    ///
    /// # Errors
    /// Returns an error if `payload` cannot be serialized as JSON.
    pub fn json(topic: &str, aggregate_id: &str, payload: &impl serde::Serialize) -> Result<Self, Error> {
        Ok(Self {
            payload: Some(serde_json::to_vec(payload)?),
            content_type: None,
            ..Self::tombstone(topic, aggregate_id)
        })
    }

    /// Creates an event with a payload in any format. Before such an event can be appended, an operator must run
    /// `brewctl outbox enable-binary`.
    pub fn bytes(topic: &str, aggregate_id: &str, payload: Vec<u8>, content_type: &str) -> Self {
        Self {
            payload: Some(payload),
            content_type: Some(content_type.to_owned()),
            ..Self::tombstone(topic, aggregate_id)
        }
    }

    /// Creates an event with a null value, which deletes the key from a compacted topic. Like [`Self::bytes`], it
    /// requires `brewctl outbox enable-binary`.
    pub fn tombstone(topic: &str, aggregate_id: &str) -> Self {
        Self {
            topic: topic.to_owned(),
            aggregate_id: aggregate_id.to_owned(),
            payload: None,
            content_type: Some(String::new()),
            event_type: None,
            headers: Map::new(),
            schema: None,
        }
    }

    /// Sets the `event-type` header. The default is the JSON payload's `type` field, or `unknown` if there is no such
    /// field.
    pub fn event_type(self, event_type: &str) -> Self {
        Self { event_type: Some(event_type.to_owned()), ..self }
    }

    /// Adds a Kafka record header. Add a W3C `traceparent` header to make the event part of your trace.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.insert(name.to_owned(), value.into());
        self
    }

    /// Sets the Postgres schema that contains the outbox. This is needed only if the schema is not in the connection's
    /// `search_path`.
    pub fn in_schema(self, schema: &str) -> Self {
        Self { schema: Some(schema.to_owned()), ..self }
    }
}

/// Appends `event` and returns its outbox id. The event is published if and only if `tx` commits.
///
/// Other appends to the same aggregate wait until `tx` ends, which keeps the aggregate's events in commit order.
///
/// ```
/// use brew_outbox::{Event, append};
///
/// async fn rate(db: &mut tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
///     let tx = db.transaction().await?;
///     tx.execute("update ratings set stars = 5 where order_id = 'order-42'", &[]).await?;
///     append(&tx, Event::json("ratings", "order-42", &5)?.event_type("coffee.rated")).await?;
///     Ok(tx.commit().await?)
/// }
/// ```
///
/// # Errors
/// Returns the database driver's error. If a field of the event is invalid, the message names the field. After an
/// error, the transaction can only be rolled back.
pub async fn append<T: Transaction>(tx: T, event: Event) -> Result<i64, T::Error> {
    let sql = format!("select {}", event.call("outbox_append", "", "$5::jsonb"));
    let headers = Value::Object(event.headers.clone());
    event.run(tx, sql, &headers).await
}

impl Event {
    /// Builds a call of `function`, or of its variant for bytes. `leading` is the SQL of the arguments before the
    /// event.
    pub(crate) fn call(&self, function: &str, leading: &str, headers: &str) -> String {
        let function = qualified(self.schema.as_deref(), function);
        match self.content_type {
            None => format!("{function}({leading}$2, $3, convert_from($1, 'UTF8')::jsonb, $4, {headers})"),
            Some(_) => format!("{function}_bytes({leading}$2, $3, $1, $6, $4, {headers})"),
        }
    }

    /// Runs a query that contains a [`Self::call`], with `json` as `$5`.
    pub(crate) async fn run<T: Transaction>(self, tx: T, sql: String, json: &Value) -> Result<i64, T::Error> {
        let texts = [
            Some(self.aggregate_id),
            Some(self.topic),
            self.event_type,
            Some(json.to_string()),
            self.content_type,
        ];
        tx.query_id(sql, self.payload, texts).await
    }
}

pub(crate) fn qualified(schema: Option<&str>, function: &str) -> String {
    schema.map(|schema| format!("\"{}\".", schema.replace('"', "\"\""))).unwrap_or_default() + function
}

/// An open transaction: `&sea_orm::DatabaseTransaction`, `&mut sqlx::PgTransaction` or `&tokio_postgres::Transaction`.
/// Pools and connections deliberately do not implement this trait. An event that is appended through them would not
/// commit atomically with the business change.
pub trait Transaction {
    /// The driver's error.
    type Error;

    /// Runs a query that takes one `bytea` and five `text` parameters, and returns the query's single `bigint` result.
    #[doc(hidden)]
    fn query_id(
        self,
        sql: String,
        bytes: Option<Vec<u8>>,
        texts: [Option<String>; 5],
    ) -> impl Future<Output = Result<i64, Self::Error>> + Send;
}

#[cfg(feature = "sea-orm")]
impl Transaction for &sea_orm::DatabaseTransaction {
    type Error = sea_orm::DbErr;

    async fn query_id(
        self,
        sql: String,
        bytes: Option<Vec<u8>>,
        texts: [Option<String>; 5],
    ) -> Result<i64, Self::Error> {
        use sea_orm::{ConnectionTrait, DbBackend, Statement};
        let values = [bytes.into()].into_iter().chain(texts.map(Into::into));
        let statement = Statement::from_sql_and_values(DbBackend::Postgres, sql, values);
        self.query_one_raw(statement).await?.ok_or(sea_orm::DbErr::RecordNotInserted)?.try_get_by_index(0)
    }
}

#[cfg(feature = "sqlx")]
impl Transaction for &mut sqlx::PgTransaction<'_> {
    type Error = sqlx::Error;

    async fn query_id(
        self,
        sql: String,
        bytes: Option<Vec<u8>>,
        texts: [Option<String>; 5],
    ) -> Result<i64, Self::Error> {
        let query = sqlx::query_scalar(sqlx::AssertSqlSafe(sql)).bind(bytes);
        let query = texts.into_iter().fold(query, |query, text| query.bind(text));
        query.fetch_one(&mut **self).await
    }
}

#[cfg(feature = "tokio-postgres")]
impl Transaction for &tokio_postgres::Transaction<'_> {
    type Error = tokio_postgres::Error;

    async fn query_id(
        self,
        sql: String,
        bytes: Option<Vec<u8>>,
        texts: [Option<String>; 5],
    ) -> Result<i64, Self::Error> {
        use tokio_postgres::types::{ToSql, Type};
        let mut parameters: Vec<(&(dyn ToSql + Sync), Type)> = vec![(&bytes, Type::BYTEA)];
        parameters.extend(texts.iter().map(|text| (text as _, Type::TEXT)));
        self.query_typed_one(&sql, &parameters).await?.try_get(0)
    }
}
