//! Appends an event in the caller's transaction. Writers in other languages call the same SQL functions as this module.

use std::fmt::Display;

use serde_json::{Map, Value, json};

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
    headers: Map<String, Value>,
    schema: Option<String>,
    cause: Option<Cause>,
}

#[derive(Debug, Clone)]
struct Cause {
    consumer: String,
    event_id: String,
}

/// The SQL functions that write each kind of event.
pub(crate) struct Functions {
    pub(crate) json: &'static str,
    pub(crate) bytes: &'static str,
    pub(crate) follow_up: &'static str,
}

const APPEND: Functions =
    Functions { json: "outbox_append", bytes: "outbox_append_bytes", follow_up: "outbox_follow_up" };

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
            cause: None,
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

    /// Marks this as an event that `consumer` writes because of the event `cause_id`. [`append`] and
    /// [`schedule`](crate::schedule) then derive its id from that cause. A replay after a restore gives it the same
    /// id, so a consumer that identifies events by their id alone skips it.
    ///
    /// ```
    /// use brew_outbox::{Event, Failure, Message, append, sea_orm::DatabaseTransaction};
    ///
    /// async fn reward(tx: &DatabaseTransaction, rating: Message<'_, u8>) -> Result<(), Failure> {
    ///     let points = Event::json("points", &rating.envelope.aggregate_id, &10)?;
    ///     append(tx, points.follow_up("loyalty", rating.envelope.event_id.0)?).await?;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// Returns an error unless the event was created with [`Self::json`].
    pub fn follow_up(self, consumer: &str, cause_id: impl Display) -> Result<Self, Error> {
        if self.content_type.is_some() {
            return Err(Error::FollowUpIsNotJson);
        }

        let cause = Cause { consumer: consumer.to_owned(), event_id: cause_id.to_string() };
        Ok(Self { cause: Some(cause), ..self })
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
    let sql = format!("select {}", event.call(&APPEND, ""));
    event.run(tx, sql, json!({})).await
}

impl Event {
    /// `leading` is the SQL of the arguments between the cause and the event.
    pub(crate) fn call(&self, functions: &Functions, leading: &str) -> String {
        let function = match self {
            Self { cause: Some(_), .. } => functions.follow_up,
            Self { content_type: Some(_), .. } => functions.bytes,
            _ => functions.json,
        };
        let function = qualified(self.schema.as_deref(), function);

        let cause =
            if self.cause.is_some() { "$5::jsonb ->> 'consumer', $5::jsonb ->> 'cause', " } else { "" };
        let payload = if self.content_type.is_some() { "$1, $6" } else { "convert_from($1, 'UTF8')::jsonb" };
        format!("{function}({cause}{leading}$2, $3, {payload}, $4, $5::jsonb -> 'headers')")
    }

    /// Runs a query that contains a [`Self::call`]. The released trait has only five text parameters, so the headers,
    /// the cause and the fields of the object `values` share `$5`.
    pub(crate) async fn run<T: Transaction>(
        self,
        tx: T,
        sql: String,
        mut values: Value,
    ) -> Result<i64, T::Error> {
        values["headers"] = self.headers.into();
        if let Some(cause) = self.cause {
            values["consumer"] = cause.consumer.into();
            values["cause"] = cause.event_id.into();
        }

        let texts = [
            Some(self.aggregate_id),
            Some(self.topic),
            self.event_type,
            Some(values.to_string()),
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
