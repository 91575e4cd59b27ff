//! The options that determine a record, with Debezium's defaults. Connector mode and the bridge both map rows by them.

use regex::Regex;

use super::{Converter, Refusal, expand::Expansion, options::Connector, refuse};

pub(crate) const PLACEMENT: &str = "table.fields.additional.placement";

#[derive(Debug)]
pub(crate) struct RouterOptions {
    pub(crate) fields: Fields,
    pub(crate) placements: Vec<Placement>,
    pub(crate) ignores_missing_placements: bool,
    /// In Java's syntax, as is `topic_replacement`.
    pub(crate) topic_pattern: String,
    pub(crate) topic_replacement: String,
    pub(super) topic_prefix: String,
    pub(crate) expansion: Option<Expansion>,
    pub(crate) has_tombstones: bool,
    pub(crate) key_converter: Converter,
    pub(crate) value_converter: Converter,
    pub(crate) header_converter: Converter,
    binary_mode: String,
    time_mode: String,
    predicate: Option<TopicPredicate>,
}

/// The columns that have a fixed role.
#[derive(Debug)]
pub(crate) struct Fields {
    pub(crate) id: Field,
    pub(crate) key: Field,
    pub(crate) payload: Field,
    pub(crate) event_type: Field,
    pub(crate) route: Field,
    pub(crate) timestamp: Option<Field>,
    /// Holds the writer's trace context as Java properties. A table need not have this column.
    pub(crate) span_context: Field,
}

/// A column, and the option that names it.
#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) option: &'static str,
    pub(crate) column: String,
}

/// An entry of [`PLACEMENT`].
#[derive(Debug)]
pub(crate) struct Placement {
    pub(crate) entry: String,
    pub(crate) column: String,
    /// The name of the header, or of the envelope's field.
    pub(crate) name: String,
    pub(crate) is_header: bool,
}

/// Kafka Connect's `TopicNameMatches`. It sees the topic that a change event has before routing.
#[derive(Debug)]
struct TopicPredicate {
    option: String,
    pattern: Regex,
    is_negated: bool,
}

impl RouterOptions {
    pub(crate) fn read(connector: &Connector) -> Result<Self, Refusal> {
        let replacement =
            connector.router("route.topic.replacement").unwrap_or("outbox.event.${routedByValue}");
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || r"._-${}\".contains(c);
        if replacement.is_empty() || !replacement.chars().all(is_allowed) {
            return Err(refuse(
                "route.topic.replacement",
                "gives invalid topic names, so every event would be parked",
            ));
        }

        let placements = connector.router(PLACEMENT).unwrap_or_default().split_terminator(',');
        let expansion = Expansion {
            keeps_nulls: connector.router_is("table.json.payload.null.behavior", "optional_bytes"),
            keeps_empty_arrays: connector
                .router_is("table.json.payload.empty.array.behavior", "optional_string"),
        };
        Ok(Self {
            fields: Fields::read(connector),
            placements: placements.map(Placement::parse).collect::<Result<_, _>>()?,
            // Older versions of Debezium use the second name.
            ignores_missing_placements: connector.router_is("table.field.additional.missing", "ignore")
                || connector.router_is("table.fields.additional.error.on.missing", "false"),
            topic_pattern: connector.router("route.topic.regex").unwrap_or("(?<routedByValue>.*)").to_owned(),
            topic_replacement: replacement.to_owned(),
            topic_prefix: connector.get(connector.topic_prefix_option()).unwrap_or_default().to_owned(),
            expansion: connector.router_is("table.expand.json.payload", "true").then_some(expansion),
            has_tombstones: connector.router_is("route.tombstone.on.empty.payload", "true"),
            key_converter: Converter::of(connector, "key.converter")?,
            value_converter: Converter::of(connector, "value.converter")?,
            header_converter: Converter::of(connector, "header.converter")?,
            binary_mode: connector.get("binary.handling.mode").unwrap_or("bytes").to_ascii_lowercase(),
            time_mode: connector.get("time.precision.mode").unwrap_or("adaptive").to_ascii_lowercase(),
            predicate: TopicPredicate::read(connector)?,
        })
    }

    /// Whether Debezium reads a `bytea` column as a base64 string.
    pub(crate) fn encodes_bytes(&self) -> bool {
        self.binary_mode == "base64"
    }

    /// Fails if an option gives the values of a mapped column a form that Brew does not write.
    pub(crate) fn check_column(&self, name: &str, type_name: &str) -> Result<(), Refusal> {
        let is_adaptive = || matches!(self.time_mode.as_str(), "adaptive" | "adaptive_time_microseconds");
        let option = match type_name {
            "bytea" if self.binary_mode != "bytes" && !self.encodes_bytes() => "binary.handling.mode",
            "timestamp" if !is_adaptive() => "time.precision.mode",
            "timestamptz" if self.time_mode == "structured" => "time.precision.mode",
            _ => return Ok(()),
        };
        Err(refuse(option, format_args!("gives the column {name:?} a form that Brew does not support")))
    }

    /// Fails if the predicate bypasses the router for this table. Debezium then sends plain change events.
    pub(crate) fn check_predicate(&self, schema: &str, table: &str) -> Result<(), Refusal> {
        let Some(predicate) = &self.predicate else { return Ok(()) };
        let topic = format!("{}.{schema}.{table}", self.topic_prefix)
            .replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "_");

        if predicate.pattern.is_match(&topic) == predicate.is_negated {
            return Err(refuse(
                &predicate.option,
                format_args!("does not pass {topic} to the router, and Brew sends no plain change events"),
            ));
        }
        Ok(())
    }
}

impl Fields {
    pub(super) fn read(connector: &Connector) -> Self {
        let field = |option, default| Field {
            option,
            column: connector.router(option).unwrap_or(default).to_owned(),
        };
        Self {
            id: field("table.field.event.id", "id"),
            key: field("table.field.event.key", "aggregateid"),
            payload: field("table.field.event.payload", "payload"),
            event_type: field("table.field.event.type", "type"),
            route: field("route.by.field", "aggregatetype"),
            timestamp: Some(field("table.field.event.timestamp", ""))
                .filter(|field| !field.column.is_empty()),
            span_context: field("tracing.span.context.field", "tracingspancontext"),
        }
    }
}

impl Placement {
    fn parse(entry: &str) -> Result<Self, Refusal> {
        let unsupported = |why: &str| refuse(PLACEMENT, format_args!("has the entry {entry:?}, but {why}"));
        let parts: Vec<&str> = entry.split(':').map(str::trim).collect();
        let (&[column, place] | &[column, place, _]) = parts.as_slice() else {
            return Err(unsupported("the form is column:placement or column:placement:name"));
        };

        let is_header = place.eq_ignore_ascii_case("header");
        if !is_header && !place.eq_ignore_ascii_case("envelope") {
            return Err(unsupported("Brew supports only the placements `header` and `envelope`"));
        }

        let name = parts.get(2).copied().filter(|name| !name.is_empty()).unwrap_or(column).to_owned();
        Ok(Self { entry: entry.to_owned(), column: column.to_owned(), name, is_header })
    }
}

impl TopicPredicate {
    /// Returns `None` if the router gets every insert.
    fn read(connector: &Connector) -> Result<Option<Self>, Refusal> {
        let Some(name) = connector.router("predicate").filter(|name| !name.is_empty()) else {
            return Ok(None);
        };
        let is_negated = connector.router_is("negate", "true");

        let type_option = format!("predicates.{name}.type");
        let class = connector.get(&type_option).unwrap_or_default();
        match class.trim_start_matches("org.apache.kafka.connect.transforms.predicates.") {
            "TopicNameMatches" => {}
            "RecordIsTombstone" if is_negated => return Ok(None),
            _ => {
                return Err(refuse(&type_option, "must be TopicNameMatches, or a negated RecordIsTombstone"));
            }
        }

        connector.resolved(connector.topic_prefix_option())?;
        let option = format!("predicates.{name}.pattern");
        let pattern = connector.get(&option).ok_or_else(|| refuse(&option, "is missing"))?;
        let pattern = compile(&option, &format!("^(?:{pattern})$"))?;
        Ok(Some(Self { option, pattern, is_negated }))
    }
}

/// Compiles the regular expression of `option`.
pub(super) fn compile(option: &str, pattern: &str) -> Result<Regex, Refusal> {
    Regex::new(pattern).map_err(|_| refuse(option, r"is invalid, or uses lookaround, \Q or a backreference"))
}
