//! Translates the options of Debezium's outbox event router to a bridge's mapping. A mapping is the set of SQL
//! expressions that compute a record's key, topic, value and headers from a row.
//!
//! The rules follow `EventRouterDelegate.java` in Debezium 3.7. `make test-debezium` compares Brew's records with
//! Debezium's.

use events::header;
use outbox::bridge::Mapping;
use postgres_protocol::escape::escape_literal;
use regex::{Captures, Regex};

use super::{
    converter::{Column, Columns, SqlConverter},
    error::{BridgeError, refuse},
};
use crate::connector::{
    Converter,
    router_options::{Field, PLACEMENT, Placement, RouterOptions},
};

/// The headers that Debezium's router or Brew already sets, so a connector must not add them again. `event-type` is not
/// listed, because a mapping can set it.
const RESERVED_HEADERS: [&str; 8] = [
    header::ID,
    header::OUTBOX_ID,
    header::AGGREGATE_ID,
    header::OUTBOX_SOURCE,
    header::EVENT_ID,
    header::CONTENT_TYPE,
    header::TOMBSTONE,
    header::AFTER,
];

struct Router<'a> {
    options: &'a RouterOptions,
    columns: &'a Columns,
}

pub(super) fn mapping(options: &RouterOptions, columns: &Columns) -> Result<Mapping, BridgeError> {
    if let Some(timestamp) = &options.fields.timestamp {
        return Err(refuse(timestamp.option, "needs connector mode"));
    }

    let router = Router { options, columns };
    let key = router.column(&options.fields.key)?;
    let key = SqlConverter::new(options.key_converter, "key.converter")?.text(key)?;
    let mut mapping =
        Mapping { key, topic: router.topic()?, payload: router.payload()?, ..Mapping::default() };

    let headers = SqlConverter::new(options.header_converter, "header.converter")?;
    mapping.id = Some(headers.text(router.column(&options.fields.id)?)?);
    mapping.event_type = router.column(&options.fields.event_type).ok().map(|column| column.name.clone());

    // Of two pairs with one name, jsonb keeps the last, so a placement takes precedence.
    let mut pairs = router.trace_context();
    for (name, column) in router.placements()? {
        match name.as_str() {
            header::EVENT_TYPE => mapping.event_type = Some(headers.text(column)?),
            _ => pairs.push(format!("{}, {}", escape_literal(&name), headers.text(column)?)),
        }
    }
    mapping.headers = (!pairs.is_empty()).then(|| format!("jsonb_build_object({})", pairs.join(", ")));
    Ok(mapping)
}

impl<'a> Router<'a> {
    fn column(&self, field: &Field) -> Result<&'a Column, BridgeError> {
        let name = &field.column;
        let missing = || refuse(field.option, format_args!("names {name:?}, which is not a column"));
        let column = self.columns.get(name).ok_or_else(missing)?;
        self.options.check_column(name, &column.type_name)?;
        Ok(column)
    }

    /// Returns the arguments of `jsonb_build_object` for the headers that continue the writer's trace.
    fn trace_context(&self) -> Vec<String> {
        let Some(column) = self.columns.get(&self.options.fields.span_context.column) else {
            return Vec::new();
        };
        // Java writes one property on each line, with a backslash before each `=` or `:` in its value.
        let pair = |header: &str| {
            let value = format!(r"substring({}::text from '(?n)^{header} *[=:] *([^\r]+)')", column.name);
            format!("'{header}', replace({value}, chr(92), '')")
        };
        vec![pair("traceparent"), pair("tracestate")]
    }

    fn topic(&self) -> Result<String, BridgeError> {
        let route = SqlConverter(Converter::String).text(self.column(&self.options.fields.route)?)?;
        let (pattern, replacement) =
            translate_regex(&self.options.topic_pattern, &self.options.topic_replacement)?;
        // The default pattern captures the whole value, and concatenation is faster for the writer.
        if let ("^(?:(.*))$", Some(prefix)) = (pattern.as_str(), replacement.strip_suffix(r"\1"))
            && !prefix.contains('\\')
        {
            return Ok(format!("{} || {route}", escape_literal(prefix)));
        }
        Ok(format!("regexp_replace({route}, {}, {})", escape_literal(&pattern), escape_literal(&replacement)))
    }

    fn payload(&self) -> Result<String, BridgeError> {
        let column = self.column(&self.options.fields.payload)?;
        let converter = SqlConverter::new(self.options.value_converter, "value.converter")?;
        let value = match self.options.expansion {
            Some(expansion) => converter.expanded_value(column, expansion.keeps_nulls)?,
            None => converter.value(column)?,
        };
        if self.options.has_tombstones {
            return Ok(format!("case when {} then {value} end", column.is_not_blank()));
        }
        // Without the tombstone option, Kafka's JSON converter writes a null payload as the text `null`.
        Ok(if converter.0 == Converter::Json { format!("coalesce({value}, 'null')") } else { value })
    }

    /// Returns the name and the column of each additional header.
    fn placements(&self) -> Result<Vec<(String, &'a Column)>, BridgeError> {
        let mut headers: Vec<(String, &'a Column)> = Vec::new();
        for Placement { entry, column, name, is_header } in &self.options.placements {
            let unsupported =
                |why: &str| refuse(PLACEMENT, format_args!("has the entry {entry:?}, but {why}"));
            if !is_header {
                return Err(unsupported("an envelope needs connector mode"));
            }
            if RESERVED_HEADERS.contains(&name.as_str()) || headers.iter().any(|(other, _)| other == name) {
                return Err(unsupported("the record already has a header of that name"));
            }
            match self.columns.get(column) {
                Some(found) => {
                    self.options.check_column(column, &found.type_name)?;
                    headers.push((name.clone(), found));
                }
                None if self.options.ignores_missing_placements => {}
                None => return Err(unsupported("the table has no such column")),
            }
        }
        Ok(headers)
    }
}

/// Translates a Java pattern and its replacement to the arguments of `regexp_replace`. Named groups become numbered
/// groups, because Postgres does not support group names. The pattern must match the whole value.
fn translate_regex(pattern: &str, replacement: &str) -> Result<(String, String), BridgeError> {
    let unsupported = || refuse("route.topic.regex", "is invalid, or uses syntax that differs in Postgres");
    let regex = |pattern: &str| Regex::new(pattern).map_err(|_| unsupported());
    // Refuse flags, lookaround, lazy and possessive quantifiers, nested classes, and escapes such as \b and \p.
    if regex(r"\(\?[^:<]|\(\?<[=!]|[*+?}][?+]|&&|\[[^\]]*\[|\\[0-9A-CE-RT-VX-Za-ce-rt-vx-z]")?
        .is_match(pattern)
    {
        return Err(unsupported());
    }
    let groups = regex(pattern)?;
    let mut is_valid = true;
    let replacement =
        regex(r"\$\{(\w+)\}|\$(\d)|\\(.)|\$")?.replace_all(replacement, |found: &Captures<'_>| {
            if let Some(escaped) = found.get(3) {
                return escaped.as_str().replace('\\', r"\\");
            }
            let named = found
                .get(1)
                .and_then(|name| groups.capture_names().position(|other| other == Some(name.as_str())));
            let number = named.or_else(|| found.get(2)?.as_str().parse().ok());
            is_valid &= number.is_some_and(|number| number < groups.captures_len().min(10));
            number.filter(|number| *number > 0).map_or(r"\&".to_owned(), |number| format!(r"\{number}"))
        });
    if !is_valid {
        return Err(refuse(
            "route.topic.replacement",
            "refers to a group that `route.topic.regex` does not have",
        ));
    }
    Ok((format!("^(?:{})$", regex(r"\(\?<\w+>")?.replace_all(pattern, "(")), replacement.into_owned()))
}
