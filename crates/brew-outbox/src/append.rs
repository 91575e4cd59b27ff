//! Appends an event in the caller's transaction. Writers in other languages call the same SQL functions as this module.

use std::fmt::Display;

use serde_json::{Map, Value};

use crate::{Error, Parameter, Transaction};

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
    let mut parameters = Vec::new();
    let call = event.into_call(&APPEND, "", &mut parameters);
    tx.query_id(format!("select {call}"), parameters).await
}

impl Event {
    /// Returns the SQL of the function call that writes the event, and appends its values to `parameters`. `leading` is
    /// the SQL of the arguments between the cause and the event.
    pub(crate) fn into_call(
        self,
        functions: &Functions,
        leading: &str,
        parameters: &mut Vec<Parameter>,
    ) -> String {
        let function = match self {
            Self { cause: Some(_), .. } => functions.follow_up,
            Self { content_type: Some(_), .. } => functions.bytes,
            _ => functions.json,
        };
        let function = qualified(self.schema.as_deref(), function);

        let mut bind = |parameter| {
            parameters.push(parameter);
            format!("${}", parameters.len())
        };
        let cause = self.cause.map_or_default(|Cause { consumer, event_id }| {
            format!("{}, {}, ", bind(Parameter::text(consumer)), bind(Parameter::text(event_id)))
        });
        let aggregate_id = bind(Parameter::text(self.aggregate_id));
        let topic = bind(Parameter::text(self.topic));
        let bytes = bind(Parameter::Bytes(self.payload));
        let payload = match self.content_type {
            Some(content_type) => format!("{bytes}, {}", bind(Parameter::text(content_type))),
            None => format!("convert_from({bytes}, 'UTF8')::jsonb"),
        };
        let event_type = bind(Parameter::Text(self.event_type));
        let headers = bind(Parameter::text(Value::from(self.headers).to_string()));
        format!(
            "{function}({cause}{leading}{aggregate_id}, {topic}, {payload}, {event_type}, {headers}::jsonb)"
        )
    }
}

/// Quotes the schema by hand, so that a writer needs no dependency besides its own driver.
pub(crate) fn qualified(schema: Option<&str>, function: &str) -> String {
    schema.map(|schema| format!("\"{}\".", schema.replace('"', "\"\""))).unwrap_or_default() + function
}
