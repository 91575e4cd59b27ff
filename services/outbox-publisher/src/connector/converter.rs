//! Serializes values as Kafka Connect's converters do. The bytes must match exactly, or a key could hash to another
//! partition.

use base64::{Engine, prelude::BASE64_STANDARD};
use indexmap::IndexMap;
use relay::connector::Data;

use super::{
    Refusal,
    options::Connector,
    refuse,
    value::{Schema, Typed, Value, connect_type, default_of},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Converter {
    String,
    Json,
    JsonWithSchema,
    Binary,
}

impl Converter {
    /// Returns the converter that is configured in `option`, for example in `key.converter`.
    pub(crate) fn of(connector: &Connector, option: &str) -> Result<Self, Refusal> {
        let schemas = connector.get(&format!("{option}.schemas.enable"));
        match connector.get(option).and_then(|class| class.rsplit('.').next()) {
            None if option == "header.converter" => Ok(Self::String),
            None => Err(refuse(
                option,
                "is missing; copy it and its options from the Connect worker's configuration, and remove this \
                 file's options for it, which Connect has ignored",
            )),
            Some("StringConverter" | "SimpleHeaderConverter") => Ok(Self::String),
            Some("JsonConverter") if schemas.is_some_and(|value| value.eq_ignore_ascii_case("false")) => {
                Ok(Self::Json)
            }
            Some("JsonConverter") => Ok(Self::JsonWithSchema),
            Some("BinaryDataConverter" | "ByteArrayConverter" | "ByteBufferConverter")
                if option == "value.converter" =>
            {
                Ok(Self::Binary)
            }
            Some(class) => Err(refuse(option, format_args!("names {class}, which Brew does not support"))),
        }
    }

    /// Returns `None` for Kafka's null.
    pub(super) fn write(self, Typed { schema, value }: Typed<'_>) -> Option<Data> {
        Some(Data(match (self, value) {
            (Self::Json, value) => json(&value),
            (Self::JsonWithSchema, value) => {
                let members =
                    [("schema".into(), Value::Struct(describe(&schema))), ("payload".into(), value)];
                json(&Value::Struct(members.into()))
            }
            (_, Value::Null) => return None,
            (Self::Binary, Value::Bytes(bytes)) => bytes,
            (_, Value::Bytes(bytes)) => BASE64_STANDARD.encode(bytes).into_bytes(),
            (_, Value::Text(text)) => text.into_owned().into_bytes(),
            (_, number_or_boolean) => json(&number_or_boolean),
        }))
    }
}

/// Returns the members that the JSON converter writes for `schema`.
fn describe<'a>(schema: &'a Schema<'a>) -> IndexMap<String, Value<'a>> {
    let text = |text: &'a str| Value::Text(text.into());
    let members = match schema {
        Schema::Plain(name) => vec![("type", Some(text(name))), ("optional", Some(Value::Boolean(true)))],
        Schema::Encoded(column) => {
            vec![("type", Some(text("string"))), ("optional", Some(Value::Boolean(column.is_optional)))]
        }
        Schema::Array(items) => vec![
            ("type", Some(text("array"))),
            ("items", Some(Value::Struct(describe(items)))),
            ("optional", Some(Value::Boolean(true))),
        ],
        Schema::Struct { name, is_optional, fields } => {
            let fields = fields.iter().map(|(key, schema)| {
                let mut field = describe(schema);
                field.insert("field".into(), text(key));
                Value::Struct(field)
            });
            vec![
                ("type", Some(text("struct"))),
                ("fields", Some(Value::Array(fields.collect()))),
                ("optional", Some(Value::Boolean(*is_optional))),
                ("name", name.as_deref().map(text)),
            ]
        }
        Schema::Column(column) => {
            let logical_name = connect_type(column).and_then(|found| found.logical_name);
            let allowed = |labels| Value::Struct([("allowed".into(), text(labels))].into());
            vec![
                ("type", connect_type(column).map(|found| text(found.name))),
                ("optional", Some(Value::Boolean(column.is_optional))),
                ("name", logical_name.map(text)),
                ("version", logical_name.map(|_| Value::Integer(1))),
                ("parameters", column.labels.as_deref().map(allowed)),
                ("default", default_of(column)),
            ]
        }
    };
    members.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn json(value: &Value<'_>) -> Vec<u8> {
    let mut out = String::new();
    write_json(&mut out, value);
    out.into_bytes()
}

fn write_json(out: &mut String, value: &Value<'_>) {
    match value {
        Value::Null => out.push_str("null"),
        Value::Boolean(boolean) => out.push_str(&boolean.to_string()),
        Value::Integer(number) => out.push_str(&number.to_string()),
        Value::Double(number) => out.push_str(&java_double(*number)),
        Value::Text(text) => write_string(out, text),
        Value::Bytes(bytes) => write_string(out, &BASE64_STANDARD.encode(bytes)),
        Value::Array(items) => {
            out.push('[');
            for (position, item) in items.iter().enumerate() {
                out.extend((position > 0).then_some(','));
                write_json(out, item);
            }
            out.push(']');
        }
        Value::Struct(members) => {
            out.push('{');
            for (position, (key, member)) in members.iter().enumerate() {
                out.extend((position > 0).then_some(','));
                write_string(out, key);
                out.push(':');
                write_json(out, member);
            }
            out.push('}');
        }
    }
}

/// Unlike serde_json, Jackson uses upper-case digits, and escapes a character beyond U+FFFF as a surrogate pair.
fn write_string(out: &mut String, text: &str) {
    out.reserve(text.len() + 2);
    out.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            '\n' | '\r' | '\t' => out.extend(character.escape_default()),
            '\u{8}' => out.push_str(r"\b"),
            '\u{c}' => out.push_str(r"\f"),
            ' '..='\u{ffff}' => out.push(character),
            _ => out.extend(character.encode_utf16(&mut [0; 2]).iter().map(|unit| format!(r"\u{unit:04X}"))),
        }
    }
    out.push('"');
}

/// Follows the specification of Java's `Double.toString`.
fn java_double(number: f64) -> String {
    if number.is_infinite() {
        return format!("\"{number}\"").replace("inf", "Infinity");
    }
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return format!("{number:?}");
    }
    let scientific = format!("{number:E}");
    if scientific.contains('.') { scientific } else { scientific.replace('E', ".0E") }
}
