//! Maps a row to the record that Debezium's outbox event router would send. `make test-debezium` compares the two.

use base64::{Engine, prelude::BASE64_STANDARD};
use events::header;
use indexmap::IndexMap;
use outbox::connector::{Column, SourceRow, Table, UNKNOWN_KEY};
use regex::{Captures, Regex};
use relay::connector::{Data, Event, RawHeader, RawRecord, Router};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::{
    Converter, Refusal,
    options::Connector,
    refuse,
    router_options::{Field, PLACEMENT, Placement, RouterOptions, compile},
    value::{Schema, Typed, Value, connect_type, default_of, from_text, unix_micros},
};

#[derive(Debug)]
pub(super) struct EventRouter {
    options: RouterOptions,
    topic_pattern: Regex,
    /// In Rust's syntax.
    topic_replacement: String,
}

impl EventRouter {
    pub(super) fn new(connector: &Connector) -> Result<Self, Refusal> {
        let options = RouterOptions::read(connector)?;
        let topic_pattern = compile("route.topic.regex", &format!("^(?:{})$", options.topic_pattern))?;
        let topic_replacement = translate_replacement(&options.topic_replacement, &topic_pattern)
            .ok_or_else(|| {
                refuse("route.topic.replacement", "refers to a group that `route.topic.regex` does not have")
            })?;

        let router = Self { options, topic_pattern, topic_replacement };
        match router.options.value_converter {
            Converter::String if router.options.expansion.is_some() => {
                Err(refuse("table.expand.json.payload", "is supported only with the JSON converter"))
            }
            Converter::String | Converter::Binary if router.has_envelope() => {
                Err(refuse(PLACEMENT, "has an envelope, which is supported only with the JSON converter"))
            }
            Converter::JsonWithSchema if router.has_envelope() => {
                connector.resolved(connector.topic_prefix_option()).map(|_| router)
            }
            _ => Ok(router),
        }
    }

    fn has_envelope(&self) -> bool {
        self.options.placements.iter().any(|placement| !placement.is_header)
    }

    /// Fails if no row of `table` could be mapped.
    pub(super) fn check(&self, table: &Table) -> Result<(), Refusal> {
        self.options.check_predicate(&table.schema, &table.name)?;

        let fields = &self.options.fields;
        for field in [&fields.id, &fields.key, &fields.route] {
            self.find(table, field.option, &field.column)?;
        }
        for placement in self.placements_of(table) {
            self.find(table, PLACEMENT, &placement.column)?;
        }
        if let Some(Field { option, column }) = &fields.timestamp
            && !table.columns[self.find(table, option, column)?].type_name.starts_with("timestamp")
        {
            return Err(refuse(option, "must name a timestamp column"));
        }
        self.check_payload(&table.columns[self.find(table, fields.payload.option, &fields.payload.column)?])
    }

    fn check_payload(&self, column: &Column) -> Result<(), Refusal> {
        let is_bytea = column.type_name == "bytea";
        match (self.options.value_converter, is_bytea && !self.options.encodes_bytes()) {
            (Converter::Binary, false) if is_bytea => {
                Err(refuse("binary.handling.mode", "must be `bytes` for a binary `value.converter`"))
            }
            (Converter::Binary, false) | (Converter::String, true) => Err(refuse(
                "value.converter",
                format_args!("cannot write a payload of type {}", column.type_name),
            )),
            _ => Ok(()),
        }
    }

    fn placements_of(&self, table: &Table) -> impl Iterator<Item = &Placement> {
        self.options
            .placements
            .iter()
            .filter(|one| !self.options.ignores_missing_placements || position(table, &one.column).is_some())
    }

    /// Returns the position of a column that Brew can convert.
    fn find(&self, table: &Table, option: &str, name: &str) -> Result<usize, Refusal> {
        let found = position(table, name)
            .ok_or_else(|| refuse(option, format_args!("names {name:?}, which is not a column")))?;
        let column = &table.columns[found];
        self.options.check_column(name, &column.type_name)?;

        let unsupported = || {
            refuse(name, format_args!("is a column of type {}, which Brew cannot convert", column.type_name))
        };
        connect_type(column).map(|_| found).ok_or_else(unsupported)
    }

    fn read<'r>(&self, row: &'r SourceRow<'_>, option: &str, name: &str) -> Result<Typed<'r>, Refusal> {
        let found = self.find(&row.table, option, name)?;
        let column = &row.table.columns[found];
        let value = match row.values.get(found).and_then(Option::as_deref) {
            Some(text) => from_text(column, text.into())
                .ok_or_else(|| refuse(name, "has a value that Brew cannot convert"))?,
            None => default_of(column).unwrap_or(Value::Null),
        };

        if column.type_name == "bytea" && self.options.encodes_bytes() {
            let value = match value {
                Value::Bytes(bytes) => Value::Text(BASE64_STANDARD.encode(bytes).into()),
                null => null,
            };
            return Ok(Typed { schema: Schema::Encoded(column), value });
        }
        Ok(Typed { schema: Schema::Column(column), value })
    }

    fn field<'r>(&self, row: &'r SourceRow<'_>, field: &Field) -> Result<Typed<'r>, Refusal> {
        self.read(row, field.option, &field.column)
    }

    fn record(&self, row: &SourceRow<'_>, event_id: Uuid) -> Result<RawRecord, Refusal> {
        self.options.check_predicate(&row.table.schema, &row.table.name)?;

        let Value::Text(route) = self.field(row, &self.options.fields.route)?.value else {
            return Err(refuse(
                self.options.fields.route.option,
                "names a column whose value is null or not text",
            ));
        };
        let topic = self.topic_pattern.replace(&route, &self.topic_replacement).into_owned();
        if !events::topic::is_name(&topic) {
            return Err(Refusal(format!("{:?} is not a valid topic name", shortened(&topic))));
        }
        Ok(RawRecord {
            topic,
            key: self.options.key_converter.write(self.field(row, &self.options.fields.key)?),
            value: self.value(row, &route)?,
            headers: self.headers(row, event_id)?,
            timestamp_ms: self.timestamp_ms(row)?,
        })
    }

    fn value(&self, row: &SourceRow<'_>, route: &str) -> Result<Option<Data>, Refusal> {
        let mut payload = self.field(row, &self.options.fields.payload)?;
        if let Schema::Column(column) | Schema::Encoded(column) = payload.schema {
            self.check_payload(column)?;
        }
        match &payload.value {
            Value::Null if self.options.has_tombstones => return Ok(None),
            Value::Text(text) if self.options.has_tombstones && text.chars().all(|c| c <= ' ') => {
                return Ok(None);
            }
            Value::Text(text) => {
                let expanded = self
                    .options
                    .expansion
                    .and_then(|expansion| expansion.expand(&self.options.fields.payload.column, text));
                payload = expanded.unwrap_or(payload);
            }
            _ => {}
        }
        if !self.has_envelope() {
            return Ok(self.options.value_converter.write(payload));
        }
        let mut fields = IndexMap::from([("payload".to_owned(), payload.schema)]);
        let mut members = IndexMap::from([("payload".to_owned(), payload.value)]);
        for placement in self.placements_of(&row.table).filter(|placement| !placement.is_header) {
            let Typed { schema, value } = self.read(row, PLACEMENT, &placement.column)?;
            fields.insert(placement.name.clone(), schema);
            members.insert(placement.name.clone(), value);
        }
        let name =
            format!("{}.{}.{}.{route}.Value", self.options.topic_prefix, row.table.schema, row.table.name);
        let schema = Schema::Struct { name: Some(name), is_optional: false, fields };
        Ok(self.options.value_converter.write(Typed { schema, value: Value::Struct(members) }))
    }

    fn headers(&self, row: &SourceRow<'_>, event_id: Uuid) -> Result<Vec<RawHeader>, Refusal> {
        let converted = |name: &str, typed| RawHeader {
            name: name.to_owned(),
            value: self.options.header_converter.write(typed),
        };
        let mut headers = vec![converted(header::ID, self.field(row, &self.options.fields.id)?)];
        for placement in self.placements_of(&row.table).filter(|placement| placement.is_header) {
            headers.push(converted(&placement.name, self.read(row, PLACEMENT, &placement.column)?));
        }
        let mut add = |name: &str, value: Option<&str>| {
            if let Some(value) = value.filter(|_| headers.iter().all(|header| header.name != name)) {
                headers.push(RawHeader { name: name.to_owned(), value: Some(Data(value.into())) });
            }
        };
        add(header::EVENT_ID, Some(event_id.hyphenated().encode_lower(&mut Uuid::encode_buffer())));

        // A malformed trace context must not hold up the event.
        let span_context = text_of(row, &self.options.fields.span_context.column)
            .filter(|_| text_of(row, "traceparent").is_none())
            .and_then(|text| java_properties::read(text.as_bytes()).ok())
            .unwrap_or_default();
        for name in ["traceparent", "tracestate"] {
            add(name, span_context.get(name).map(String::as_str).or(text_of(row, name)));
        }
        Ok(headers)
    }

    /// Debezium's default is the time at which it reads the row. The commit time is the same on every replay.
    fn timestamp_ms(&self, row: &SourceRow<'_>) -> Result<i64, Refusal> {
        if let Some(Field { option, column }) = &self.options.fields.timestamp
            && let Some(text) = &row.values[self.find(&row.table, option, column)?]
        {
            let millis = unix_micros(text).map(|micros| micros / 1000).filter(|millis| *millis > 0);
            return millis
                .ok_or_else(|| refuse(option, "names a column whose value is not a time after 1970"));
        }
        Ok((row.committed_at.unix_timestamp_nanos() / 1_000_000) as i64)
    }

    /// Rows with the same record key get the same aggregate. A row with a null key has its own.
    fn aggregate_id(&self, row: &SourceRow<'_>, event_id: Uuid) -> String {
        if position(&row.table, &self.options.fields.key.column).is_none() {
            return UNKNOWN_KEY.to_owned();
        }
        match self.field(row, &self.options.fields.key).map(|key| Converter::String.write(key)) {
            Ok(None) => format!("no-key-{event_id}"),
            Ok(Some(Data(key))) => shortened(&String::from_utf8_lossy(&key)),
            Err(_) => shortened(text_of(row, &self.options.fields.key.column).unwrap_or_default()),
        }
    }
}

impl Router for EventRouter {
    fn route(&self, row: &SourceRow<'_>) -> Event {
        let id = text_of(row, &self.options.fields.id.column)
            .and_then(|id| id.parse().ok())
            .unwrap_or_else(|| derived_id(row));
        Event {
            id,
            aggregate_id: self.aggregate_id(row, id),
            event_type: shortened(text_of(row, &self.options.fields.event_type.column).unwrap_or_default()),
            committed_at: row.committed_at,
            record: self.record(row, id).map_err(|Refusal(cause)| cause),
        }
    }
}

/// The commit time distinguishes the same position in another cluster, or after a restore.
fn derived_id(row: &SourceRow<'_>) -> Uuid {
    let hash = Sha256::new()
        .chain_update(row.position.commit_lsn.to_be_bytes())
        .chain_update(row.position.ordinal.to_be_bytes())
        .chain_update(row.committed_at.unix_timestamp_nanos().to_be_bytes())
        .finalize();
    uuid::Builder::from_custom_bytes(std::array::from_fn(|index| hash[index])).into_uuid()
}

/// Cuts `text` to what the outbox's columns can hold.
fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(255)].to_owned()
}

fn position(table: &Table, name: &str) -> Option<usize> {
    table.columns.iter().position(|column| column.name == name)
}

fn text_of<'r>(row: &'r SourceRow<'_>, name: &str) -> Option<&'r str> {
    row.values.get(position(&row.table, name)?)?.as_deref()
}

/// Translates a Java replacement. In Rust's syntax, `$1_x` would name a group `1_x`, and a backslash escapes nothing.
fn translate_replacement(replacement: &str, pattern: &Regex) -> Option<String> {
    let mut is_valid = true;
    let translated =
        Regex::new(r"\\(.)|\$\{(\w+)\}|\$(\d?)").ok()?.replace_all(replacement, |found: &Captures<'_>| {
            let Some(group) = found.get(2).or(found.get(3)).map(|group| group.as_str()) else {
                return found[1].replace('$', "$$");
            };
            is_valid &= pattern.capture_names().any(|name| name == Some(group))
                || group.parse().is_ok_and(|number: usize| number < pattern.captures_len());
            format!("${{{group}}}")
        });
    is_valid.then(|| translated.into_owned())
}
