//! Translates the options of Debezium's outbox event router to a bridge's mapping. A mapping is the set of SQL
//! expressions that compute a record's key, topic, value and headers from a row.
//!
//! The rules follow `EventRouterDelegate.java` in Debezium 3.7. `make test-debezium` compares Brew's records with
//! Debezium's.

use events::header;
use outbox::bridge::Mapping;
use regex::{Captures, Regex};

use super::{
    BridgeError,
    converter::{Column, Columns, SqlConverter, literal},
    refuse,
};
use crate::connector::{
    Converter,
    options::{Connector, PLACEMENT, Placement},
};

/// The headers that Debezium's router or Brew already sets, so a connector must not add them again. `event-type` is not
/// listed, because a mapping can set it.
const RESERVED_HEADERS: [&str; 7] = [
    header::ID,
    header::OUTBOX_ID,
    header::AGGREGATE_ID,
    header::OUTBOX_SOURCE,
    header::EVENT_ID,
    header::CONTENT_TYPE,
    header::TOMBSTONE,
];

struct Router<'a> {
    connector: &'a Connector,
    columns: &'a Columns,
}

pub(super) fn mapping(connector: &Connector, columns: &Columns) -> Result<Mapping, BridgeError> {
    if connector.router("table.field.event.timestamp").is_some() {
        return Err(refuse("table.field.event.timestamp", "needs connector mode"));
    }
    let router = Router { connector, columns };
    let key = router.column("table.field.event.key", "aggregateid")?;
    let key = SqlConverter::of(connector, "key.converter")?.text(key)?;
    let mut mapping = Mapping::new(key, router.topic()?, router.payload()?);

    let headers = SqlConverter::of(connector, "header.converter")?;
    mapping.id = Some(headers.text(router.column("table.field.event.id", "id")?)?);
    mapping.event_type =
        router.column("table.field.event.type", "type").ok().map(|column| column.name.clone());
    let mut pairs = Vec::new();
    for (name, column) in router.placements()? {
        match name.as_str() {
            header::EVENT_TYPE => mapping.event_type = Some(headers.text(column)?),
            _ => pairs.push(format!("{}, {}", literal(&name), headers.text(column)?)),
        }
    }
    mapping.headers = (!pairs.is_empty()).then(|| format!("jsonb_build_object({})", pairs.join(", ")));
    Ok(mapping)
}

impl<'a> Router<'a> {
    fn column(&self, option: &str, default: &str) -> Result<&'a Column, BridgeError> {
        let name = self.connector.router(option).unwrap_or(default);
        self.columns
            .get(name)
            .ok_or_else(|| refuse(option, format_args!("names {name:?}, which is not a column")))
    }

    fn topic(&self) -> Result<String, BridgeError> {
        let route = SqlConverter(Converter::String).text(self.column("route.by.field", "aggregatetype")?)?;
        let (pattern, replacement) =
            translate_regex(self.connector.topic_pattern(), self.connector.topic_replacement())?;
        // The default pattern captures the whole value, and concatenation is faster for the writer.
        if let ("^(?:(.*))$", Some(prefix)) = (pattern.as_str(), replacement.strip_suffix(r"\1"))
            && !prefix.contains('\\')
        {
            return Ok(format!("{} || {route}", literal(prefix)));
        }
        Ok(format!("regexp_replace({route}, {}, {})", literal(&pattern), literal(&replacement)))
    }

    fn payload(&self) -> Result<String, BridgeError> {
        let column = self.column("table.field.event.payload", "payload")?;
        let converter = SqlConverter::of(self.connector, "value.converter")?;
        let value = match self.connector.router_is("table.expand.json.payload", "true") {
            true => converter.expanded_value(
                column,
                self.connector.router_is("table.json.payload.null.behavior", "optional_bytes"),
            )?,
            false => converter.value(column)?,
        };
        if self.connector.router_is("route.tombstone.on.empty.payload", "true") {
            return Ok(format!("case when {} then {value} end", column.is_not_blank()));
        }
        // Without the tombstone option, Kafka's JSON converter writes a null payload as the text `null`.
        Ok(if converter.0 == Converter::Json { format!("coalesce({value}, 'null')") } else { value })
    }

    /// Returns the name and the column of each additional header.
    fn placements(&self) -> Result<Vec<(String, &'a Column)>, BridgeError> {
        let mut headers = Vec::new();
        for Placement { entry, column, name, is_header } in self.connector.placements()? {
            let unsupported =
                |why: &str| refuse(PLACEMENT, format_args!("has the entry {entry:?}, but {why}"));
            if !is_header {
                return Err(unsupported("an envelope needs connector mode"));
            }
            if RESERVED_HEADERS.contains(&name.as_str()) || headers.iter().any(|(other, _)| *other == name) {
                return Err(unsupported("the record already has a header of that name"));
            }
            match self.columns.get(&column) {
                Some(column) => headers.push((name, column)),
                None if self.connector.router_is("table.field.additional.missing", "ignore") => {}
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
