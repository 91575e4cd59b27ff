//! Reads a Debezium connector's configuration, and refuses the options that a bridge cannot reproduce. A bridge is a
//! trigger that copies rows from an application's own outbox table to Brew's outbox.
//!
//! An error message may include an option's name. It never quotes a line of the file, because the file contains the
//! database password.

use std::{collections::BTreeMap, path::Path};

use regex::Regex;
use serde_json::Value as Json;

use super::BridgeError;

/// The accepted connector options, apart from the options of Debezium's outbox event router. Each one is either
/// reproduced by a bridge or has no effect on the records. A name that ends in a dot is a prefix, and matches every
/// option that starts with it.
const KNOWN: &str = "
    name connector.class tasks.max plugin.name topic.prefix transforms key.converter value.converter header.converter
    key.converter.schemas.enable value.converter.schemas.enable header.converter.schemas.enable
    value.converter.delegate. table.include.list schema.include.list database. driver. slot. publication. snapshot.
    heartbeat. errors. topic.creation. topic.heartbeat. offset. lsn.flush. flush.lsn.source status.update.interval.ms
    poll.interval.ms max.batch.size max.queue. tombstones.on.delete include.schema.changes extended.headers.enabled
    retriable.restart.connector.wait.ms producer.override.compression.type producer.override.acks
    producer.override.enable.idempotence producer.override.linger.ms producer.override.batch.size
    producer.override.security.protocol producer.override.sasl. producer.override.ssl.";

/// The router's options that a bridge supports, without the prefix `transforms.NAME.`.
const KNOWN_IN_ROUTER: &str = "
    type table.field.event.id table.field.event.key table.field.event.payload table.field.event.type
    table.fields.additional.placement table.field.additional.missing table.expand.json.payload
    table.json.payload.null.behavior table.json.payload.empty.array.behavior table.op.invalid.behavior route.by.field
    route.topic.regex route.topic.replacement route.tombstone.on.empty.payload";

/// The options of a Postgres connector whose only transformation is the outbox event router.
pub(super) struct Connector {
    options: BTreeMap<String, String>,
    /// The prefix of the router's options, `transforms.NAME.`.
    router_prefix: String,
}

/// Returns the error for an `option` that breaks `rule`.
pub(super) fn refuse(option: &str, rule: impl std::fmt::Display) -> BridgeError {
    BridgeError::Connector(format!("`{option}` {rule}"))
}

impl Connector {
    pub(super) async fn read(file: &Path) -> Result<Self, BridgeError> {
        let unreadable = |error| BridgeError::Connector(format!("cannot read {}: {error}", file.display()));
        let content = tokio::fs::read(file).await.map_err(unreadable)?;
        let options = parse_options(&content).map_err(BridgeError::Connector)?;
        let router_prefix = format!("transforms.{}.", options.get("transforms").map_or("", |name| name));
        let connector = Self { options, router_prefix };
        if connector.get("connector.class").is_some_and(|class| !class.ends_with("PostgresConnector")) {
            return Err(refuse("connector.class", "must be Debezium's PostgresConnector"));
        }
        if connector.router("type") != Some("io.debezium.transforms.outbox.EventRouter") {
            return Err(refuse(
                "transforms",
                "must name one transformation, io.debezium.transforms.outbox.EventRouter",
            ));
        }
        let is_known = |name: &str| match name.strip_prefix(&connector.router_prefix) {
            Some(name) => is_listed(KNOWN_IN_ROUTER, name),
            None => is_listed(KNOWN, name),
        };
        let unknown = connector.options.iter().filter(|(name, _)| !is_known(name));
        // If a password continues on a second line without a backslash, that line is parsed as an option name. To avoid
        // leaking the password, the error shows only names that look like real options.
        let is_option =
            |name: &str, value: &str| !value.is_empty() && (name.contains('.') || name == "predicates");
        let unknown: Vec<&str> = unknown
            .map(|(name, value)| if is_option(name, value) { name } else { "(a line that is no option)" })
            .collect();
        if !unknown.is_empty() {
            return Err(refuse(&unknown.join("`, `"), "cannot be reproduced by a bridge"));
        }
        // Reject a placeholder such as ${env:SLOT}, because Brew must look up the connector's replication slot by name.
        // Brew pauses its outbox for the handover from Debezium only if it finds that slot.
        if !connector.slot().chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            return Err(refuse(
                "slot.name",
                "must be the slot's name itself, not a config provider's placeholder",
            ));
        }
        Ok(connector)
    }

    pub(super) fn get(&self, option: &str) -> Option<&str> {
        self.options.get(option).map(String::as_str)
    }

    pub(super) fn slot(&self) -> &str {
        self.get("slot.name").unwrap_or("debezium")
    }

    /// Returns the value of one of the router's options.
    pub(super) fn router(&self, option: &str) -> Option<&str> {
        self.get(&format!("{}{option}", self.router_prefix))
    }

    /// Returns the one table that the connector captures.
    pub(super) fn table(&self) -> Result<String, BridgeError> {
        let list = self.get("table.include.list").map(|list| list.replace(r"\.", "."));
        list.filter(|name| name.chars().all(|c| c.is_alphanumeric() || "._-".contains(c)))
            .ok_or_else(|| refuse("table.include.list", "does not name exactly one table, so add --table"))
    }

    /// Fails if the connector would capture Brew's own tables in `schema`. Debezium's router would stop at the first
    /// row from one of those tables.
    pub(super) fn check_capture(&self, schema: &str) -> Result<(), BridgeError> {
        let includes = |option: &str, name: &str| {
            let Some(list) = self.get(option) else { return Ok(true) };
            let patterns = list.split(',').map(str::trim).collect::<Vec<_>>().join("|");
            let pattern = Regex::new(&format!("(?i)^(?:{patterns})$"));
            pattern
                .map(|pattern| pattern.is_match(name))
                .map_err(|_| refuse(option, "has an unsupported pattern"))
        };
        for table in ["outbox", "outbox_20000101", "outbox_default", "outbox_decisions", "outbox_shard"] {
            let table = format!("{schema}.{table}");
            if includes("schema.include.list", schema)? && includes("table.include.list", &table)? {
                let rule = format!("must leave out Brew's table {table}; change the running connector first");
                return Err(refuse("table.include.list", rule));
            }
        }
        Ok(())
    }
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|known| name == known || known.ends_with('.') && name.starts_with(known))
}

/// Parses a Java properties file, or the JSON of Kafka Connect's REST API with or without the `config` wrapper.
fn parse_options(content: &[u8]) -> Result<BTreeMap<String, String>, String> {
    let options: Vec<(String, String)> = if content.trim_ascii_start().starts_with(b"{") {
        let json: Json = serde_json::from_slice(content).map_err(|error| format!("invalid JSON: {error}"))?;
        let config = json.get("config").unwrap_or(&json).as_object().ok_or("`config` must be an object")?;
        let text = |value: &Json| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        config
            .iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| (name.clone(), text(value)))
            .collect()
    } else {
        let invalid = |error: java_properties::PropertiesError| {
            format!("line {} is not a valid Java property", error.line_number().unwrap_or_default())
        };
        java_properties::read(content).map_err(invalid)?.into_iter().collect()
    };
    Ok(options.into_iter().map(|(name, value)| (name, value.trim().to_owned())).collect())
}
