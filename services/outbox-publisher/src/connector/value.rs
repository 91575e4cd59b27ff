//! Kafka Connect's values and schemas, and how Debezium derives them from a Postgres column.

use std::borrow::Cow;

use indexmap::IndexMap;
use outbox::connector::Column;
use time::{PrimitiveDateTime, macros::format_description};

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value<'a> {
    Null,
    Boolean(bool),
    Integer(i64),
    Double(f64),
    Text(Cow<'a, str>),
    Bytes(Vec<u8>),
    Array(Vec<Self>),
    Struct(IndexMap<String, Self>),
}

#[derive(Debug, Clone)]
pub(super) enum Schema<'a> {
    Column(&'a Column),
    /// A `bytea` column that Debezium reads as a string.
    Encoded(&'a Column),
    /// An optional type, by the name that the JSON converter writes.
    Plain(&'static str),
    Array(Box<Self>),
    Struct {
        name: Option<String>,
        is_optional: bool,
        fields: IndexMap<String, Self>,
    },
}

#[derive(Debug, Clone)]
pub(super) struct Typed<'a> {
    pub(super) schema: Schema<'a>,
    pub(super) value: Value<'a>,
}

pub(super) struct ConnectType {
    pub(super) name: &'static str,
    pub(super) logical_name: Option<&'static str>,
}

/// Returns `None` for a type that Brew cannot convert.
pub(super) fn connect_type(column: &Column) -> Option<ConnectType> {
    let plain = |name| Some(ConnectType { name, logical_name: None });
    let logical = |name, logical_name| Some(ConnectType { name, logical_name: Some(logical_name) });
    match column.type_name.as_str() {
        "text" | "varchar" | "bpchar" | "citext" => plain("string"),
        "int2" => plain("int16"),
        "int4" => plain("int32"),
        "int8" => plain("int64"),
        "bool" => plain("boolean"),
        "bytea" => plain("bytes"),
        "uuid" => logical("string", "io.debezium.data.Uuid"),
        "json" | "jsonb" => logical("string", "io.debezium.data.Json"),
        "enum" => logical("string", "io.debezium.data.Enum"),
        "timestamp" if precision(column) <= 3 => logical("int64", "io.debezium.time.Timestamp"),
        "timestamp" => logical("int64", "io.debezium.time.MicroTimestamp"),
        "timestamptz" => logical("string", "io.debezium.time.ZonedTimestamp"),
        _ => None,
    }
}

/// The number of a timestamp's fractional digits.
fn precision(column: &Column) -> usize {
    usize::try_from(column.type_modifier).unwrap_or(6)
}

/// Converts a value from Postgres's text form. Returns `None` if that is impossible, as it is for `infinity`.
pub(super) fn from_text<'a>(column: &Column, text: Cow<'a, str>) -> Option<Value<'a>> {
    Some(match column.type_name.as_str() {
        "int2" | "int4" | "int8" => Value::Integer(text.parse().ok()?),
        "bool" => Value::Boolean(text.starts_with('t')),
        "bytea" => Value::Bytes(hex::decode(text.strip_prefix(r"\x")?).ok()?),
        "timestamp" => {
            Value::Integer(unix_micros(&text)?.div_euclid(if precision(column) <= 3 { 1000 } else { 1 }))
        }
        "timestamptz" => {
            let time = text.strip_suffix("+00")?.replace(' ', "T");
            let (seconds, fraction) = time.split_once('.').unwrap_or((&time, ""));
            let digits = precision(column);
            let point = if digits == 0 { "" } else { "." };
            Value::Text(format!("{seconds}{point}{fraction:0<digits$}Z").into())
        }
        _ => Value::Text(text),
    })
}

/// Parses a timestamp in ISO style and UTC.
pub(super) fn unix_micros(text: &str) -> Option<i64> {
    let format =
        format_description!("[year]-[month]-[day] [hour]:[minute]:[second][optional [.[subsecond]]]");
    let time = PrimitiveDateTime::parse(text.trim_end_matches("+00"), format).ok()?;
    i64::try_from(time.assume_utc().unix_timestamp_nanos() / 1000).ok()
}

/// Returns the value that Debezium sends in place of null. It does not evaluate the column's `DEFAULT`, and takes a
/// function call for the type's zero value.
pub(super) fn default_of(column: &Column) -> Option<Value<'static>> {
    let expression = column.default.as_deref().filter(|text| !text.starts_with("NULL::"))?;
    let after_name = expression
        .trim_start_matches('(')
        .trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "_.".contains(c));
    let is_call =
        after_name.starts_with('(') || ["CURRENT_TIMESTAMP", "LOCALTIMESTAMP"].contains(&expression);
    let text = match column.type_name.as_str() {
        "bytea" => return None,
        _ if !is_call => match expression.split_once('\'') {
            Some((_, rest)) => rest.rsplit_once('\'')?.0,
            None => expression,
        },
        "enum" => return None,
        "int2" | "int4" | "int8" => "0",
        "json" | "jsonb" => "{}",
        "uuid" => "00000000-0000-0000-0000-000000000000",
        "timestamp" | "timestamptz" => "1970-01-01 00:00:00+00",
        _ => "",
    };
    from_text(column, text.replace("''", "'").into())
}
