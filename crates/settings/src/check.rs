//! Checks that the loaded settings have the same keys and value types as the defaults.

use serde_json::{Map, Value};

/// The name of a template table in the TOML defaults. For example, `sources._` gives the keys and defaults for tables
/// with user-chosen names, such as `sources.orders`.
const TEMPLATE: &str = "_";

/// The keys that the last release had, each with the reason for its removal.
const REMOVED: [(&str, &str); 1] =
    [("kafka.topic_partitions", "each outbox stores its topics' partition counts")];

/// Converts each setting in `value` to the type of its default in `pattern`. This is needed because environment
/// variables are always strings. Returns a message for each unknown key and each value that cannot be converted.
pub(crate) fn conform(pattern: &Value, value: &mut Value) -> Vec<String> {
    let mut problems = Vec::new();
    walk("", pattern, value, &mut problems);
    problems
}

fn walk(path: &str, pattern: &Value, value: &mut Value, problems: &mut Vec<String>) {
    match (pattern, &mut *value) {
        (Value::Object(known), Value::Object(given)) => {
            if let Some(template) = known.get(TEMPLATE) {
                named_tables(path, template, given, problems);
            } else {
                table(path, known, given, problems);
            }
        }
        (_, given) => match coerce(pattern, given) {
            Some(converted) => *given = converted,
            None => problems.push(format!("`{path}` must be {}", type_name(pattern))),
        },
    }
}

fn table(path: &str, known: &Map<String, Value>, given: &mut Map<String, Value>, problems: &mut Vec<String>) {
    for (key, value) in given {
        let key_path = join(path, key);
        match known.get(key) {
            Some(pattern) => walk(&key_path, pattern, value, problems),
            None => problems.push(unknown(path, key, known.keys())),
        }
    }
}

fn named_tables(path: &str, template: &Value, given: &mut Map<String, Value>, problems: &mut Vec<String>) {
    // A settings file can override values in a template table such as `sources._`. The overrides become the defaults
    // for all of the template's sibling tables, such as `sources.orders`.
    let mut overridden = given.remove(TEMPLATE).unwrap_or_else(|| template.clone());
    walk(&join(path, TEMPLATE), template, &mut overridden, problems);
    for (key, value) in given {
        let key_path = join(path, key);
        if let (Value::Object(defaults), Value::Object(table)) = (&overridden, &mut *value) {
            for (name, default) in defaults {
                table.entry(name.clone()).or_insert_with(|| default.clone());
            }
        }
        walk(&key_path, template, value, problems);
    }
}

fn unknown<'a>(path: &str, key: &str, known: impl Iterator<Item = &'a String>) -> String {
    let key_path = join(path, key);
    if let Some((_, reason)) = REMOVED.iter().find(|(removed, _)| *removed == key_path) {
        return format!("`{key_path}` no longer exists, because {reason}: remove it");
    }

    let nearest = known
        .map(|candidate| (strsim::damerau_levenshtein(candidate, key), candidate))
        .min()
        .filter(|(distance, _)| *distance <= 3);
    match nearest {
        Some((_, candidate)) => {
            format!("unknown key `{key_path}`: did you mean `{}`?", join(path, candidate))
        }
        None => format!("unknown key `{key_path}`"),
    }
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

fn coerce(pattern: &Value, given: &Value) -> Option<Value> {
    match (pattern, given) {
        (Value::Number(_), Value::String(text)) => text.trim().parse::<i64>().ok().map(Value::from),
        (Value::Bool(_), Value::String(text)) => match &*text.trim().to_lowercase() {
            "true" | "yes" | "on" | "1" => Some(true.into()),
            "false" | "no" | "off" | "0" => Some(false.into()),
            _ => None,
        },
        (Value::Bool(_), Value::Number(_)) | (Value::String(_), Value::Bool(_)) => {
            coerce(pattern, &given.to_string().into())
        }
        (Value::Array(_), Value::String(text)) => {
            Some(text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect())
        }
        (Value::Number(_), Value::Number(_))
        | (Value::Bool(_), Value::Bool(_))
        | (Value::Array(_), Value::Array(_))
        | (Value::String(_), Value::String(_)) => Some(given.clone()),
        (Value::String(_), Value::Number(number)) => Some(Value::from(number.to_string())),
        _ => None,
    }
}

fn type_name(pattern: &Value) -> &'static str {
    match pattern {
        Value::Number(_) => "a whole number",
        Value::Bool(_) => "true or false",
        Value::Array(_) => "a list",
        Value::Object(_) => "a table of keys",
        Value::String(_) | Value::Null => "a string",
    }
}
