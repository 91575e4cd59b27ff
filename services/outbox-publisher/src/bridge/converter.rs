//! Builds SQL expressions that serialize a column's value as a Kafka Connect converter would.

use std::collections::BTreeMap;

use tokio_postgres::{Client, types::Type};

use super::error::{BridgeError, refuse};
use crate::connector::{Converter, router_options::RouterOptions};

/// A table's columns by their unquoted names.
pub(super) type Columns = BTreeMap<String, Column>;

pub(super) struct Column {
    /// The quoted name, or the expression that encodes a `bytea` column if Debezium reads it as a string.
    pub(super) name: String,
    /// The name of the type in `pg_type`, or `text` for an enum.
    pub(super) type_name: String,
    /// The number of fractional digits, if this is a timestamp.
    precision: i32,
}

pub(super) async fn columns(
    client: &Client,
    table: &str,
    options: &RouterOptions,
) -> Result<Columns, BridgeError> {
    let sql = "
        select attname::text, quote_ident(attname) as name,
               case typtype when 'e' then 'text' else typname::text end as type,
               case when atttypmod between 0 and 6 then atttypmod else 6 end as precision
          from pg_attribute join pg_type t on t.oid = atttypid
         where attrelid = $1::regclass and attnum > 0 and not attisdropped";
    let mut columns = Columns::new();
    for row in client.query_typed(sql, &[(&table, Type::TEXT)]).await? {
        let mut column = Column {
            name: row.try_get("name")?,
            type_name: row.try_get("type")?,
            precision: row.try_get("precision")?,
        };
        if column.type_name == "bytea" && options.encodes_bytes() {
            column.name = base64_of(&column.name);
            column.type_name = "text".to_owned();
        }
        columns.insert(row.try_get("attname")?, column);
    }
    Ok(columns)
}

impl Column {
    /// Returns an expression for the value that Debezium reads from this column: a string, a number or a boolean. A
    /// `bytea` value becomes a base64 string, because that is how Kafka Connect's converters write bytes.
    fn value(&self) -> Option<String> {
        let Self { name, precision, .. } = self;
        Some(match self.type_name.as_str() {
            "text" | "varchar" | "uuid" | "json" | "jsonb" => format!("{name}::text"),
            "int2" | "int4" | "int8" | "bool" => name.clone(),
            "bytea" => base64_of(name),
            "timestamp" => {
                format!("(extract(epoch from {name}) * 1e{})::bigint", if *precision <= 3 { 3 } else { 6 })
            }
            "timestamptz" => {
                let fraction = if *precision == 0 { String::new() } else { format!(".FF{precision}") };
                format!(r#"to_char({name}, 'YYYY-MM-DD"T"HH24:MI:SS{fraction}"Z"')"#)
            }
            _ => return None,
        })
    }

    /// Returns an SQL condition that is false or null if Debezium's outbox router would treat this payload as empty.
    pub(super) fn is_not_blank(&self) -> String {
        match self.type_name.as_str() {
            "text" | "varchar" => format!(r"{}::text ~ '[^\u0001-\u0020]'", self.name),
            _ => format!("{} is not null", self.name),
        }
    }
}

/// One of the converters that a bridge supports.
#[derive(Clone, Copy)]
pub(super) struct SqlConverter(pub(super) Converter);

impl SqlConverter {
    /// `option` is the option that names `converter`, for example `key.converter`.
    pub(super) fn new(converter: Converter, option: &str) -> Result<Self, BridgeError> {
        match converter {
            Converter::JsonWithSchema => Err(refuse(
                &format!("{option}.schemas.enable"),
                "is on, which needs connector mode; turning it off would change the records and their partitions",
            )),
            converter => Ok(Self(converter)),
        }
    }

    /// Returns an SQL expression that serializes `column` for a record's key or header.
    pub(super) fn text(self, column: &Column) -> Result<String, BridgeError> {
        let value = column.value().ok_or_else(|| unsupported(column))?;
        Ok(if self.0 == Converter::Json {
            like_jackson(&format!("to_json({value})"))
        } else {
            format!("({value})::text")
        })
    }

    /// Returns an SQL expression that serializes `column` for a record's value.
    pub(super) fn value(self, column: &Column) -> Result<String, BridgeError> {
        match (self.0, column.type_name.as_str()) {
            (Converter::Binary, "bytea") | (Converter::String, "jsonb" | "json") => Ok(column.name.clone()),
            (Converter::Binary, _) => {
                Err(refuse("value.converter", "needs a bytea payload, and `binary.handling.mode=bytes`"))
            }
            (Converter::String, "bytea") => Err(unsupported(column)),
            (Converter::String, _) => self.text(column),
            _ => Ok(format!("{}::json", self.text(column)?)),
        }
    }

    /// Like `value`, but for a connector that sets `table.expand.json.payload`. That option writes a JSON object in
    /// compact form, and has no effect on any other payload.
    pub(super) fn expanded_value(self, column: &Column, keeps_nulls: bool) -> Result<String, BridgeError> {
        let (name, unexpanded) = (&column.name, self.value(column)?);
        if self.0 == Converter::String {
            return Err(refuse("table.expand.json.payload", "needs the JSON converter"));
        } else if column.type_name == "bytea" {
            return Ok(unexpanded);
        }
        let compact = match keeps_nulls {
            true => format!(r#"regexp_replace({name}::text, '("(?:[^"\\]|\\.)*")|\s+', '\1', 'g')"#),
            false => format!("json_strip_nulls({name}::text::json)"),
        };
        Ok(format!(
            "case when {name}::text like '{{%' then {}::json else {unexpanded} end",
            like_jackson(&compact)
        ))
    }
}

fn base64_of(name: &str) -> String {
    format!("replace(encode({name}, 'base64'), chr(10), '')")
}

fn unsupported(column: &Column) -> BridgeError {
    refuse(
        &column.name,
        format_args!("is a column of type {}, which a bridge cannot convert here", column.type_name),
    )
}

/// Returns an expression for the text of `json`, with the escapes that Kafka's JSON converter writes. That converter
/// uses upper-case hexadecimal digits, and writes a character beyond U+FFFF as a surrogate pair. The bytes must match
/// exactly, or a key could hash to another partition.
fn like_jackson(json: &str) -> String {
    format!(
        r"(select case when brew_json !~ '\\u|[\U00010000-\U0010FFFF]' then brew_json else (
              select string_agg(case when part[1] ~ '^\\u' then '\u' || upper(substr(part[1], 3))
                                     when ascii(part[1]) > 65535 then format('\u%s\u%s',
                                         upper(to_hex(55232 + (ascii(part[1]) >> 10))),
                                         upper(to_hex(56320 + (ascii(part[1]) & 1023))))
                                     else part[1] end, '' order by position)
                from regexp_matches(brew_json, '\\u....|\\.|[^\\\U00010000-\U0010FFFF]+|.', 'g')
                     with ordinality as parts (part, position)) end
            from (select ({json})::text as brew_json offset 0) as encoded)"
    )
}
