//! Decides for each option of a connector whether Brew applies it, ignores it or refuses it.
//!
//! In the lists of options, a name that ends in a dot matches every option that starts with it.

use std::{collections::BTreeMap, net::Ipv6Addr, path::Path};

use outbox::connector::Definition;

use super::{
    Converter, Refusal, file, refuse,
    router_options::{Fields, PLACEMENT},
    table_lists::table_pattern,
};

/// The options that Brew reads, apart from the router's.
const APPLIED: &str = "
    connector.class plugin.name slot.name publication.name topic.prefix transforms key.converter value.converter
    header.converter key.converter.schemas.enable value.converter.schemas.enable header.converter.schemas.enable
    value.converter.delegate. table.include.list schema.include.list table.exclude.list schema.exclude.list
    producer.override.compression.type producer.override.max.request.size
    database.server.name binary.handling.mode time.precision.mode predicates predicates.";

/// Connector mode checks these for placeholders when it needs them.
const UNUSED_BY_BRIDGE: &str = "
    plugin.name publication.name topic.prefix database.server.name value.converter.delegate. producer.override.";

/// The options that only concern how the connector runs.
const OPERATIONAL: &str = "
    name tasks.max database. driver. slot. publication. snapshot. heartbeat. errors. topic.creation. topic.heartbeat.
    offset. lsn.flush. flush.lsn.source status.update.interval.ms poll.interval.ms max.batch.size max.queue.
    tombstones.on.delete include.schema.changes extended.headers.enabled retriable.restart.connector.wait.ms
    config.providers config.providers. config.action.reload custom.metric.tags message.prefix.
    publish.via.partition.root replica.identity.autoset.values event.processing.failure.handling.mode
    producer.override.acks producer.override.enable.idempotence producer.override.linger.ms producer.override.batch.size
    producer.override.retries producer.override.max.in.flight.requests.per.connection
    producer.override.security.protocol producer.override.sasl. producer.override.ssl.
    producer.override.request.timeout.ms producer.override.delivery.timeout.ms producer.override.max.block.ms
    producer.override.retry. producer.override.reconnect. producer.override.socket. producer.override.metadata.
    producer.override.connections.max.idle.ms producer.override.buffer.memory producer.override.client.id
    provide.transaction.metadata topic.transaction";

/// The starts of the keys that people use as comments, because JSON has none.
const COMMENTS: [&str; 4] = ["//", "#", "_", "comment"];

/// The options that affected the records in Debezium 1, and that later versions ignore.
const VERSION_1_LISTS: &str = "table.whitelist schema.whitelist table.blacklist schema.blacklist";
const VERSION_1_IN_ROUTER: &str = "table.field.event.payload.id debezium.expand.json.payload";

/// The options that look as if they changed the records, and why they do not.
const WITHOUT_EFFECT: [(&str, &str); 6] = [
    ("after.state.only", "Debezium has no such option and ignores it"),
    (
        "internal.key.converter internal.key.converter. internal.value.converter internal.value.converter.",
        "Kafka Connect has ignored it since version 3",
    ),
    ("schema.history.", "Debezium keeps no schema history for Postgres"),
    (VERSION_1_LISTS, "Debezium has ignored it since version 2, and captures tables as if it were unset"),
    (
        "decimal.handling.mode interval.handling.mode hstore.handling.mode include.unknown.datatypes",
        "Debezium applies it only to column types that Brew refuses to map",
    ),
    ("transforms.", "Debezium's router has no such option and ignores it; check its spelling"),
];

/// The options that Brew accepts only with Debezium's default value.
const DEFAULT_ONLY: [(&str, &str); 3] = [
    ("column.include.list column.exclude.list message.key.columns converters post.processors", ""),
    ("field.name.adjustment.mode schema.name.adjustment.mode", "none"),
    ("exactly.once.support", "requested"),
];

/// The router's options, without the prefix `transforms.NAME.`.
const APPLIED_IN_ROUTER: &str = "
    type table.field.event.id table.field.event.key table.field.event.payload table.field.event.type
    table.field.event.timestamp table.fields.additional.placement table.field.additional.missing
    table.expand.json.payload table.json.payload.null.behavior table.json.payload.empty.array.behavior
    table.op.invalid.behavior route.by.field route.topic.regex route.topic.replacement
    route.tombstone.on.empty.payload table.fields.additional.error.on.missing predicate negate
    tracing.span.context.field tracing.operation.name tracing.with.context.field.only";

/// The options of a Postgres connector whose only transformation is the outbox event router.
pub(crate) struct Connector {
    options: BTreeMap<String, String>,
    /// The prefix of the router's options, `transforms.NAME.`.
    router_prefix: String,
    table_pattern: String,
    /// What an operator should know before replacing the connector.
    pub(crate) warnings: Vec<String>,
    /// Where Brew would differ from the connector. These prevent a takeover, but must not stop a deployment that an
    /// earlier version of Brew has started with the same file.
    pub(crate) objections: Vec<String>,
}

/// Java's properties keep the quotes around a value, so these options are the likely cause of a refusal.
fn quoted_options(options: &BTreeMap<String, String>) -> Vec<&str> {
    let is_read = |name: &str| is_listed(APPLIED, name) || name.starts_with("transforms.");
    let is_quoted =
        |value: &str| ['"', '\''].iter().any(|&quote| value.starts_with(quote) && value.ends_with(quote));
    options
        .iter()
        .filter(|(name, value)| is_read(name) && is_quoted(value))
        .map(|(name, _)| name.as_str())
        .collect()
}

/// Leaves out the options, which contain a password.
impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl Connector {
    /// Blocks while it reads the file, and the files that placeholders name.
    pub(crate) fn read(path: &Path) -> Result<Self, Refusal> {
        let unreadable = |error| Refusal(format!("cannot read {}: {error}", path.display()));
        let options = file::parse(&std::fs::read(path).map_err(unreadable)?).map_err(Refusal)?;
        let quoted = quoted_options(&options).join(", ");

        Self::new(options).map_err(|refusal| match quoted.as_str() {
            "" => refusal,
            names => {
                Refusal(format!("quotes count as part of the value, so remove them from {names} ({refusal})"))
            }
        })
    }

    fn new(options: BTreeMap<String, String>) -> Result<Self, Refusal> {
        let router_prefix = format!("transforms.{}.", options.get("transforms").map_or("", |name| name));
        let mut connector = Self {
            options,
            router_prefix,
            table_pattern: String::new(),
            warnings: Vec::new(),
            objections: Vec::new(),
        };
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
        if connector.slot().is_empty()
            || !connector.slot().chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        {
            return Err(refuse("slot.name", "must have only letters, digits and underscores"));
        }

        let mut objections = connector.find_objections();
        connector.table_pattern = table_pattern(&connector, &mut objections);
        connector.objections = objections;
        connector.warn_of_omissions();
        Ok(connector)
    }

    fn classify(&mut self) -> Result<(), Refusal> {
        let mut refused = Vec::new();
        for (name, value) in &mut self.options {
            let in_router = name.strip_prefix(&self.router_prefix).unwrap_or_default();
            if is_listed(APPLIED, name) || is_listed(APPLIED_IN_ROUTER, in_router) {
                let resolved = file::resolve(value, in_router == "route.topic.replacement");
                let fallback = is_listed(UNUSED_BY_BRIDGE, name).then(|| value.clone());
                *value = resolved.or(fallback).ok_or_else(|| unresolved(name))?;
            } else if let Some(is_harmless) = is_harmless_value(name, in_router, value) {
                refused.extend((!is_harmless).then_some(name.as_str()));
            } else if let Some((_, why)) = WITHOUT_EFFECT.iter().find(|(list, _)| is_listed(list, name)) {
                self.warnings.push(format!("`{name}` has no effect: {why}{}", replacement(name)));
            } else if !is_listed(OPERATIONAL, name) && !COMMENTS.iter().any(|start| name.starts_with(*start))
            {
                // If a password continues on a second line without a backslash, that line is parsed as an option name.
                let is_option = !value.is_empty() && name.contains('.');
                refused.push(if is_option { name.as_str() } else { "(a line that is no option)" });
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

    fn find_objections(&self) -> Vec<String> {
        let objection =
            |name: &str| self.broken_rule(name).map(|rule| refuse(name, rule).0 + &replacement(name));
        self.names().filter_map(objection).collect()
    }

    fn broken_rule(&self, name: &str) -> Option<&'static str> {
        let in_router = name.strip_prefix(&self.router_prefix).unwrap_or_default();
        if is_listed(VERSION_1_LISTS, name) || is_listed(VERSION_1_IN_ROUTER, in_router) {
            return self.is_version_1().then_some("affects the records of Debezium 1, but Brew ignores it");
        }

        let value = self.get(name)?;
        let lowercase = file::resolve(value, false).as_deref().unwrap_or(value).to_ascii_lowercase();
        let never_streams = "keeps the connector from streaming, but Brew streams";
        match name {
            "slot.stream.params" if !lowercase.is_empty() => {
                Some("may filter the stream, but Brew ignores it")
            }
            "snapshot.mode" if lowercase == "initial_only" => Some(never_streams),
            "snapshot.mode.configuration.based.start.stream" if lowercase == "false" => Some(never_streams),
            "database.initial.statements" | "driver.initial.statements" => lowercase
                .split(';')
                .any(|statement| statement.split_whitespace().next().is_some_and(|word| word != "set"))
                .then_some("has a statement that could write rows, but Brew does not run it"),
            "key.converter" | "value.converter" | "header.converter" if is_foreign_class(value) => {
                Some("names another vendor's class, which may write other bytes than Brew")
            }
            "publication.name" if value.is_empty() || value.contains([',', '"', ' ']) => {
                Some("must be one name, without quotes or spaces")
            }
            "plugin.name" if lowercase == "pgoutput" && value != lowercase => {
                Some("must be in lower case for Brew to reuse the slot; do not change it after the takeover")
            }
            "database.server.name" if self.lacks_envelope_prefix() => {
                Some("names the envelope's schema in Debezium 1, but Brew reads `topic.prefix`")
            }
            _ => None,
        }
    }

    fn lacks_envelope_prefix(&self) -> bool {
        self.get(self.topic_prefix_option()).is_none()
            && self.router(PLACEMENT).is_some_and(|list| list.to_ascii_lowercase().contains(":envelope"))
            && matches!(Converter::of(self, "value.converter"), Ok(Converter::JsonWithSchema))
    }

    /// Warns about the connector's side effects, which Brew does not reproduce.
    fn warn_of_omissions(&mut self) {
        if self.get("heartbeat.action.query").is_some() {
            let warning = "Brew does not run `heartbeat.action.query`; if that query deletes old rows, \
             schedule it elsewhere";
            self.warnings.push(warning.to_owned());
        }
        if self.get("provide.transaction.metadata").is_some_and(|value| !value.eq_ignore_ascii_case("false"))
        {
            let warning = "Brew does not send the BEGIN and END records of `provide.transaction.metadata`; \
             check that no consumer needs the transaction topic";
            self.warnings.push(warning.to_owned());
        }
    }

    /// Debezium 2 renamed `database.server.name`, and does not start without the new name.
    fn is_version_1(&self) -> bool {
        self.get("topic.prefix").is_none() && self.get("database.server.name").is_some()
    }

    /// Only a predicate needs the old name. Elsewhere, it would rename the envelope's schema in a running deployment.
    pub(super) fn topic_prefix_option(&self) -> &'static str {
        if self.is_version_1() && self.router("predicate").is_some() {
            "database.server.name"
        } else {
            "topic.prefix"
        }
    }

    pub(crate) fn get(&self, option: &str) -> Option<&str> {
        self.options.get(option).map(String::as_str)
    }

    /// Returns an option whose placeholders matter only when it is read. A connection option has libpq's form.
    pub(super) fn resolved(&self, option: &str) -> Result<Option<String>, Refusal> {
        let Some(value) = self.get(option) else { return Ok(None) };
        let value = file::resolve(value, false).ok_or_else(|| unresolved(option))?;
        Ok(Some(match option {
            "database.hostname" => libpq_host(&value)?,
            "database.sslmode" | "driver.sslmode" => value.to_ascii_lowercase(),
            _ => value,
        }))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.options.keys().map(String::as_str)
    }

    pub(crate) fn slot(&self) -> &str {
        self.get("slot.name").unwrap_or("debezium")
    }

    /// Returns the value of one of the router's options.
    pub(super) fn router(&self, option: &str) -> Option<&str> {
        self.get(&format!("{}{option}", self.router_prefix))
    }

    pub(crate) fn router_is(&self, option: &str, value: &str) -> bool {
        self.router(option).is_some_and(|set| set.eq_ignore_ascii_case(value))
    }

    pub(crate) fn definition(&self) -> Definition {
        // Debezium's default plugin is decoderbufs.
        let is_pgoutput = self.get("plugin.name") == Some("pgoutput");
        let own_name = (!is_pgoutput).then(|| format!("{:.58}_brew", self.slot()));

        let fields = Fields::read(self);
        // Without a list, Debezium captures every table, and stops at the first row of a table that is not an outbox.
        let required_columns = match self.get("table.include.list") {
            Some(list) if !list.is_empty() => Vec::new(),
            _ => vec![fields.route.column, fields.payload.column],
        };

        Definition {
            predecessor: own_name.is_some().then(|| self.slot().to_owned()),
            publication: own_name
                .as_deref()
                .or(self.get("publication.name"))
                .unwrap_or("dbz_publication")
                .to_owned(),
            slot: own_name.unwrap_or_else(|| self.slot().to_owned()),
            table_pattern: self.table_pattern.clone(),
            required_columns,
        }
    }
}

/// Decides on the options that affect the records only with some values. Returns `None` for any other option.
fn is_harmless_value(name: &str, in_router: &str, value: &str) -> Option<bool> {
    let value = file::resolve(value, false).as_deref().unwrap_or(value).to_ascii_lowercase();
    match in_router {
        "table.field.event.schema.version" => return Some(false),
        "field.name.adjustment.mode" => return Some(value == "none"),
        _ => {}
    }

    Some(match name {
        // Updates, deletes and truncations never become events.
        "skipped.operations" => !value.contains(['c', '$']),
        _ => {
            let (_, default) = DEFAULT_ONLY.iter().find(|(list, _)| is_listed(list, name))?;
            value == *default
        }
    })
}

/// Returns the advice for a list that Debezium 2 has renamed, or else an empty string.
fn replacement(name: &str) -> String {
    let new_name = name.replace("whitelist", "include.list").replace("blacklist", "exclude.list");
    if is_listed(VERSION_1_LISTS, name) {
        format!("; its replacement is `{new_name}`")
    } else {
        String::new()
    }
}

/// A name without a package is Connect's alias for a class.
fn is_foreign_class(class: &str) -> bool {
    class.contains('.') && !is_listed("org.apache.kafka.connect. io.debezium.converters.", class)
}

/// Debezium pastes `hostname` into a JDBC URL, so it may have brackets, ports or parameters.
fn libpq_host(hostname: &str) -> Result<String, Refusal> {
    let host = hostname.trim_matches(['[', ']']);
    let is_valid =
        |one: &str| one.starts_with('/') || !one.contains([':', '?']) || one.parse::<Ipv6Addr>().is_ok();
    if host.split(',').all(is_valid) {
        return Ok(host.to_owned());
    }
    Err(refuse("database.hostname", "must have only host names or addresses; set DATABASE_URL instead"))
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
