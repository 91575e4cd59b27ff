//! Decides for each option of a connector whether Brew applies it, ignores it or refuses it.
//!
//! In the lists of options, a name that ends in a dot matches every option that starts with it.

use std::{collections::BTreeMap, path::Path};

use outbox::internal::connector::Definition;

use super::{Refusal, file, refuse};

/// The options that Brew reads, apart from the router's.
const APPLIED: &str = "
    connector.class plugin.name slot.name publication.name topic.prefix transforms key.converter value.converter
    header.converter key.converter.schemas.enable value.converter.schemas.enable header.converter.schemas.enable
    value.converter.delegate. table.include.list schema.include.list table.exclude.list schema.exclude.list
    producer.override.compression.type producer.override.max.request.size";

/// Connector mode checks these for placeholders when it needs them.
const UNUSED_BY_BRIDGE: &str =
    "plugin.name publication.name topic.prefix value.converter.delegate. producer.override.";

/// The options that only concern how the connector runs.
const OPERATIONAL: &str = "
    name tasks.max database. driver. slot. publication. snapshot. heartbeat. errors. topic.creation. topic.heartbeat.
    offset. lsn.flush. flush.lsn.source status.update.interval.ms poll.interval.ms max.batch.size max.queue.
    tombstones.on.delete include.schema.changes extended.headers.enabled retriable.restart.connector.wait.ms
    config.providers config.providers. config.action.reload custom.metric.tags message.prefix.
    publish.via.partition.root replica.identity.autoset.values event.processing.failure.handling.mode
    producer.override.acks producer.override.enable.idempotence producer.override.linger.ms producer.override.batch.size
    producer.override.retries producer.override.max.in.flight.requests.per.connection
    producer.override.security.protocol producer.override.sasl. producer.override.ssl.";

/// The options that look as if they changed the records, and why they do not.
const WITHOUT_EFFECT: [(&str, &str); 5] = [
    (
        "internal.key.converter internal.key.converter. internal.value.converter internal.value.converter.",
        "Kafka Connect has ignored it since version 3",
    ),
    ("schema.history.", "Debezium keeps no schema history for Postgres"),
    (
        "table.whitelist schema.whitelist table.blacklist schema.blacklist",
        "Debezium has ignored it since version 2, and captures tables as if it were unset",
    ),
    (
        "decimal.handling.mode interval.handling.mode hstore.handling.mode include.unknown.datatypes",
        "Debezium applies it only to column types that Brew refuses to map",
    ),
    ("transforms.", "Debezium's router has no such option and ignores it; check its spelling"),
];

/// The options that Brew accepts only with Debezium's default value.
const DEFAULT_ONLY: [(&str, &str); 5] = [
    ("time.precision.mode", "adaptive"),
    ("binary.handling.mode", "bytes"),
    ("provide.transaction.metadata", "false"),
    ("field.name.adjustment.mode", "none"),
    ("exactly.once.support", "requested"),
];

/// The router's options, without the prefix `transforms.NAME.`.
const APPLIED_IN_ROUTER: &str = "
    type table.field.event.id table.field.event.key table.field.event.payload table.field.event.type
    table.field.event.timestamp table.fields.additional.placement table.field.additional.missing
    table.expand.json.payload table.json.payload.null.behavior table.json.payload.empty.array.behavior
    table.op.invalid.behavior route.by.field route.topic.regex route.topic.replacement
    route.tombstone.on.empty.payload";
const REFUSED_IN_ROUTER: &str =
    "table.field.event.schema.version field.name.adjustment.mode predicate negate tracing.";

pub(crate) const PLACEMENT: &str = "table.fields.additional.placement";

/// The options of a Postgres connector whose only transformation is the outbox event router.
pub(crate) struct Connector {
    options: BTreeMap<String, String>,
    /// The prefix of the router's options, `transforms.NAME.`.
    router_prefix: String,
    /// What an operator should know before replacing the connector.
    pub(crate) warnings: Vec<String>,
}

/// Leaves out the options, which contain a password.
impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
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

impl Connector {
    /// Blocks while it reads the file, and the files that placeholders name.
    pub(crate) fn read(path: &Path) -> Result<Self, Refusal> {
        let unreadable = |error| Refusal(format!("cannot read {}: {error}", path.display()));
        let options = file::parse(&std::fs::read(path).map_err(unreadable)?).map_err(Refusal)?;
        let router_prefix = format!("transforms.{}.", options.get("transforms").map_or("", |name| name));
        let mut connector = Self { options, router_prefix, warnings: Vec::new() };
        if connector.get("connector.class").is_some_and(|class| !class.ends_with("PostgresConnector")) {
            return Err(refuse("connector.class", "must be Debezium's PostgresConnector"));
        }
        if connector.router("type") != Some("io.debezium.transforms.outbox.EventRouter") {
            return Err(refuse(
                "transforms",
                "must name one transformation, io.debezium.transforms.outbox.EventRouter",
            ));
        }
        connector.classify()?;
        if !connector.slot().chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            return Err(refuse("slot.name", "must have only letters, digits and underscores"));
        }
        if !connector.topic_replacement().chars().all(|c| c.is_ascii_alphanumeric() || r"._-${}\".contains(c))
        {
            return Err(refuse(
                "route.topic.replacement",
                "gives invalid topic names, so every event would be parked",
            ));
        }
        if connector.get("heartbeat.action.query").is_some() {
            let warning = "Brew does not run `heartbeat.action.query`; if that query deletes old rows, \
             schedule it elsewhere";
            connector.warnings.push(warning.to_owned());
        }
        Ok(connector)
    }

    fn classify(&mut self) -> Result<(), Refusal> {
        let mut refused = Vec::new();
        for (name, value) in &mut self.options {
            let in_router = name.strip_prefix(&self.router_prefix).unwrap_or_default();
            // Updates, deletes and truncations are no events anyway.
            let skips_no_event = name == "skipped.operations" && !value.contains(['c', '$']);
            if is_listed(APPLIED, name) || is_listed(APPLIED_IN_ROUTER, in_router) {
                let resolved = file::resolve(value, in_router == "route.topic.replacement");
                let fallback = is_listed(UNUSED_BY_BRIDGE, name).then(|| value.clone());
                *value = resolved.or(fallback).ok_or_else(|| unresolved(name))?;
            } else if is_listed(REFUSED_IN_ROUTER, in_router) {
                refused.push(name.as_str());
            } else if let Some((_, why)) = WITHOUT_EFFECT.iter().find(|(list, _)| is_listed(list, name)) {
                self.warnings.push(format!("`{name}` has no effect: {why}"));
            } else if !(is_listed(OPERATIONAL, name)
                || DEFAULT_ONLY.contains(&(name, value))
                || skips_no_event)
            {
                // If a password continues on a second line without a backslash, that line is parsed as an option name.
                let is_option = !value.is_empty() && (name.contains('.') || name == "predicates");
                refused.push(if is_option { name } else { "(a line that is no option)" });
            }
        }
        match refused.is_empty() {
            true => Ok(()),
            false => Err(refuse(
                &refused.join("`, `"),
                "is not supported; removing it may change what consumers receive",
            )),
        }
    }

    pub(crate) fn get(&self, option: &str) -> Option<&str> {
        self.options.get(option).map(String::as_str)
    }

    /// Returns an option whose placeholders matter only when it is read.
    pub(super) fn resolved(&self, option: &str) -> Result<Option<String>, Refusal> {
        self.get(option)
            .map(|value| file::resolve(value, false).ok_or_else(|| unresolved(option)))
            .transpose()
    }

    pub(crate) fn slot(&self) -> &str {
        self.get("slot.name").unwrap_or("debezium")
    }

    /// Returns the value of one of the router's options.
    pub(crate) fn router(&self, option: &str) -> Option<&str> {
        self.get(&format!("{}{option}", self.router_prefix))
    }

    pub(crate) fn router_is(&self, option: &str, value: &str) -> bool {
        self.router(option).is_some_and(|set| set.eq_ignore_ascii_case(value))
    }

    pub(crate) fn topic_pattern(&self) -> &str {
        self.router("route.topic.regex").unwrap_or("(?<routedByValue>.*)")
    }

    pub(crate) fn topic_replacement(&self) -> &str {
        self.router("route.topic.replacement").unwrap_or("outbox.event.${routedByValue}")
    }

    pub(crate) fn placements(&self) -> Result<Vec<Placement>, Refusal> {
        let parse = |entry: &str| {
            let unsupported =
                |why: &str| refuse(PLACEMENT, format_args!("has the entry {entry:?}, but {why}"));
            let parts: Vec<&str> = entry.split(':').map(str::trim).collect();
            let (&[column, place] | &[column, place, _]) = parts.as_slice() else {
                return Err(unsupported("the form is column:placement or column:placement:name"));
            };
            let is_header = place.eq_ignore_ascii_case("header");
            if !is_header && !place.eq_ignore_ascii_case("envelope") {
                return Err(unsupported("Brew supports only the placements `header` and `envelope`"));
            }
            let name = parts.get(2).copied().unwrap_or(column).to_owned();
            Ok(Placement { entry: entry.to_owned(), column: column.to_owned(), name, is_header })
        };
        self.router(PLACEMENT).into_iter().flat_map(|list| list.split_terminator(',')).map(parse).collect()
    }

    pub(crate) fn definition(&self) -> Definition {
        // Debezium's default plugin is decoderbufs.
        let own_name =
            (self.get("plugin.name") != Some("pgoutput")).then(|| format!("{:.58}_brew", self.slot()));
        // Without a list, Debezium captures every table, and stops at the first row of one that is no outbox.
        let required_columns = match self.get("table.include.list") {
            Some(list) if !list.is_empty() => Vec::new(),
            _ => vec![
                self.router("route.by.field").unwrap_or("aggregatetype").to_owned(),
                self.router("table.field.event.payload").unwrap_or("payload").to_owned(),
            ],
        };
        Definition {
            predecessor: own_name.is_some().then(|| self.slot().to_owned()),
            publication: own_name
                .as_deref()
                .or(self.get("publication.name"))
                .unwrap_or("dbz_publication")
                .to_owned(),
            slot: own_name.unwrap_or_else(|| self.slot().to_owned()),
            table_pattern: self.table_pattern(),
            required_columns,
        }
    }

    /// Combines the four lists of schemas and tables into one Postgres regular expression for `schema.table`.
    pub(super) fn table_pattern(&self) -> String {
        let lookahead = |option: &str, sign: char, end: &str| {
            let Some(list) = self.get(option).filter(|list| !list.is_empty()) else { return String::new() };
            let patterns: Vec<_> = list.split(',').map(|one| one.trim().trim_end_matches('$')).collect();
            format!("(?{sign}(?:{}){end})", patterns.join("|"))
        };
        format!(
            "^{}{}{}{}",
            lookahead("schema.include.list", '=', r"\."),
            lookahead("schema.exclude.list", '!', r"\."),
            lookahead("table.include.list", '=', "$"),
            lookahead("table.exclude.list", '!', "$"),
        )
    }
}

fn unresolved(option: &str) -> Refusal {
    refuse(
        option,
        "has a placeholder that Brew cannot resolve; provide its ${env:…} or ${file:…}, or write the value",
    )
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|known| name == known || known.ends_with('.') && name.starts_with(known))
}
