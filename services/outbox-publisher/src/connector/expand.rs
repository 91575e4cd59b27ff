//! The router's option `table.expand.json.payload`. Debezium infers a schema from each payload, and then writes the
//! payload by that schema. That drops some fields, and adds nulls to the objects of an array.

use indexmap::IndexMap;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::value::{Schema, Typed, Value};

/// Each level is parsed separately, so this limit bounds both the time and the stack.
const MAX_DEPTH: usize = 128;
/// The type of a null that is kept.
const NULL_TYPE: &str = "bytes";

#[derive(Debug, Clone, Copy)]
pub(crate) struct Expansion {
    pub(crate) keeps_nulls: bool,
    pub(super) keeps_empty_arrays: bool,
}

impl Expansion {
    /// Returns `None` if the payload stays a string. `name` is the name of its column.
    pub(super) fn expand(self, name: &str, text: &str) -> Option<Typed<'static>> {
        if !text.starts_with('{') {
            return None;
        }
        // Like Jackson, ignore any text after the object.
        let document = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(text)).ok()?;
        let value = parse(document, MAX_DEPTH)?;
        let schema = self.infer(Some(name), &value)?;
        Some(Typed { value: conform(value, &schema)?, schema })
    }

    fn omits(self, value: &Value<'_>) -> bool {
        match value {
            Value::Null => !self.keeps_nulls,
            Value::Array(items) => items.is_empty() && !self.keeps_empty_arrays,
            _ => false,
        }
    }

    fn infer(self, name: Option<&str>, value: &Value<'_>) -> Option<Schema<'static>> {
        Some(match value {
            _ if self.omits(value) => return None,
            Value::Array(items) => Schema::Array(Box::new(self.infer_items(name, items)?)),
            Value::Struct(members) => {
                let mut fields = IndexMap::new();
                for (key, member) in members.iter().filter(|(_, member)| !self.omits(member)) {
                    let path = name.map_or_else(|| key.clone(), |name| format!("{name}.{key}"));
                    fields.insert(
                        Some(key.clone()).filter(|key| !key.is_empty())?,
                        self.infer(Some(&path), member)?,
                    );
                }
                Schema::Struct { name: name.map(str::to_owned), is_optional: true, fields }
            }
            scalar => Schema::Plain(type_of(scalar)),
        })
    }

    fn infer_items(self, name: Option<&str>, items: &[Value<'_>]) -> Option<Schema<'static>> {
        let mut present = items.iter().filter(|item| **item != Value::Null);
        match present.next() {
            None if items.is_empty() => Some(Schema::Plain("string")),
            Some(first @ Value::Struct(_)) => {
                let mut merged = self.infer(name, first)?;
                for item in present {
                    let other = self.infer(name, item)?;
                    // Debezium's merged schema is not optional, so a null among differing objects prevents expansion.
                    if !is_same(&merged, &other)
                        && let Schema::Struct { is_optional, .. } = &mut merged
                    {
                        *is_optional = false;
                    }
                    merge(&mut merged, other);
                }
                Some(merged)
            }
            first => self.infer(None, first.unwrap_or(&Value::Null)),
        }
    }
}

/// Reads numbers from their text, because Debezium distinguishes `1` from `1.0`, and refuses integers beyond 64 bits.
fn parse(raw: &RawValue, depth: usize) -> Option<Value<'static>> {
    let text = raw.get();
    let nested = |raw| parse(raw, depth.checked_sub(1)?);
    Some(match text.bytes().next()? {
        b'{' => {
            let members: IndexMap<String, &RawValue> = serde_json::from_str(text).ok()?;
            Value::Struct(
                members.into_iter().map(|(key, raw)| Some((key, nested(raw)?))).collect::<Option<_>>()?,
            )
        }
        b'[' => {
            let items: Vec<&RawValue> = serde_json::from_str(text).ok()?;
            Value::Array(items.into_iter().map(nested).collect::<Option<_>>()?)
        }
        b'"' => Value::Text(serde_json::from_str(text).ok()?),
        b'n' => Value::Null,
        b't' | b'f' => Value::Boolean(text == "true"),
        _ if text.contains(['.', 'e', 'E']) => Value::Double(text.parse().ok()?),
        _ => Value::Integer(text.parse().ok()?),
    })
}

fn type_of(value: &Value<'_>) -> &'static str {
    match value {
        Value::Null | Value::Bytes(_) => NULL_TYPE,
        Value::Boolean(_) => "boolean",
        Value::Integer(number) if i32::try_from(*number).is_ok() => "int32",
        Value::Integer(_) => "int64",
        Value::Double(_) => "double",
        Value::Text(_) => "string",
        Value::Array(_) => "array",
        Value::Struct(_) => "struct",
    }
}

fn is_same(one: &Schema<'_>, other: &Schema<'_>) -> bool {
    match (one, other) {
        (Schema::Plain(one), Schema::Plain(other)) => one == other,
        (Schema::Array(one), Schema::Array(other)) => is_same(one, other),
        (Schema::Struct { fields, .. }, Schema::Struct { fields: others, .. }) => {
            fields.keys().eq(others.keys()) && fields.iter().all(|(key, one)| is_same(one, &others[key]))
        }
        _ => false,
    }
}

/// Adds the fields of one object of an array to the schema of the others. For a nested object, Debezium keeps the
/// fields of only one item, chosen by hash order. Brew keeps the fields of all.
fn merge(merged: &mut Schema<'static>, other: Schema<'static>) {
    match (merged, other) {
        (Schema::Struct { fields, .. }, Schema::Struct { fields: others, .. }) => {
            for (key, other) in others {
                merge(fields.entry(key).or_insert(Schema::Plain(NULL_TYPE)), other);
            }
        }
        (Schema::Array(items), Schema::Array(others)) => merge(items, *others),
        (merged @ Schema::Plain(NULL_TYPE), other) => *merged = other,
        _ => {}
    }
}

/// Gives `value` exactly the fields of `schema`. Returns `None` if a type differs.
fn conform(value: Value<'static>, schema: &Schema<'_>) -> Option<Value<'static>> {
    match (value, schema) {
        (Value::Null, Schema::Struct { is_optional: false, .. }) => None,
        (Value::Null, _) => Some(Value::Null),
        (Value::Array(items), Schema::Array(schema)) => {
            items.into_iter().map(|item| conform(item, schema)).collect::<Option<_>>().map(Value::Array)
        }
        (Value::Struct(mut members), Schema::Struct { fields, .. }) => {
            let conformed = fields.iter().map(|(key, schema)| {
                Some((key.clone(), conform(members.swap_remove(key).unwrap_or(Value::Null), schema)?))
            });
            conformed.collect::<Option<_>>().map(Value::Struct)
        }
        (scalar, Schema::Plain(name)) if type_of(&scalar) == *name => Some(scalar),
        _ => None,
    }
}
