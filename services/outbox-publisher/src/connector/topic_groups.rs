//! Reads a connector's `topic.creation.*` options by Kafka Connect's rules.

use std::collections::BTreeMap;

use messaging::admin::TopicGroup;
use regex::Regex;

use super::{Refusal, options::Connector, refuse};

const DEFAULT_GROUP: &str = "default";
const BROKER_DEFAULT: i32 = -1;
/// librdkafka refuses higher values.
const MAX_PARTITIONS: i32 = 100_000;
const MAX_REPLICATION: i32 = 10_000;

/// Returns the listed groups and then the default group, or nothing if the file leaves new topics to the broker.
pub(super) fn read(connector: &Connector) -> Result<Vec<TopicGroup>, Refusal> {
    let listed = connector.resolved("topic.creation.groups")?.unwrap_or_default();
    if listed.is_empty() && !connector.names().any(|name| name.starts_with("topic.creation.default.")) {
        return Ok(Vec::new());
    }

    let names = listed.split(',').map(str::trim).filter(|name| !name.is_empty() && *name != DEFAULT_GROUP);
    names.chain([DEFAULT_GROUP]).map(|name| read_group(connector, name)).collect()
}

/// Returns a group that creates every topic with the broker's defaults.
pub(super) fn broker_defaults(connector: &Connector) -> Result<TopicGroup, Refusal> {
    Ok(TopicGroup {
        include: pattern(connector, DEFAULT_GROUP, "include", ".*")?,
        exclude: pattern(connector, DEFAULT_GROUP, "exclude", "")?,
        partitions: BROKER_DEFAULT,
        replication: BROKER_DEFAULT,
        configs: BTreeMap::new(),
    })
}

fn read_group(connector: &Connector, group: &str) -> Result<TopicGroup, Refusal> {
    let prefix = format!("topic.creation.{group}.");
    let mut configs = BTreeMap::new();
    for option in connector.names() {
        if let Some(key) = option.strip_prefix(&prefix)
            && !["include", "exclude", "partitions", "replication.factor"].contains(&key)
        {
            configs.insert(key.to_owned(), connector.resolved(option)?.unwrap_or_default());
        }
    }

    Ok(TopicGroup {
        include: pattern(connector, group, "include", ".*")?,
        exclude: pattern(connector, group, "exclude", "")?,
        partitions: count(connector, group, "partitions", MAX_PARTITIONS)?,
        replication: count(connector, group, "replication.factor", MAX_REPLICATION)?,
        configs,
    })
}

/// Connect ignores the default group's lists, so that group always gets `of_default`.
fn pattern(connector: &Connector, group: &str, key: &str, of_default: &str) -> Result<Regex, Refusal> {
    let option = format!("topic.creation.{group}.{key}");
    let list = match group {
        DEFAULT_GROUP => of_default.to_owned(),
        _ => connector.resolved(&option)?.unwrap_or_default(),
    };

    let patterns: Vec<&str> = list.split(',').map(str::trim).collect();
    Regex::new(&format!("^(?:{})$", patterns.join("|")))
        .map_err(|_| refuse(&option, "must list regular expressions without lookaround or backreferences"))
}

/// A group inherits the default group's counts, but not its topic configs.
fn count(connector: &Connector, group: &str, key: &str, max: i32) -> Result<i32, Refusal> {
    let option = format!("topic.creation.{group}.{key}");
    match connector.resolved(&option)?.map(|text| text.trim().parse::<i32>()) {
        Some(Ok(number)) if number == BROKER_DEFAULT || (1..=max).contains(&number) => Ok(number),
        Some(_) => {
            Err(refuse(&option, format_args!("must be from 1 to {max}, or -1 for the broker's default")))
        }
        None if group == DEFAULT_GROUP => Ok(BROKER_DEFAULT),
        None => count(connector, DEFAULT_GROUP, key, max),
    }
}
