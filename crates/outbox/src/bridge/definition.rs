//! What a bridge's functions were generated from, and how that is read back from an installed bridge.

use serde::{Deserialize, Serialize};

use super::Mapping;

/// Increase this number whenever a template in `sql/bridge/` changes. A release then leaves the bridges of a later
/// release alone.
const VERSION: u32 = 3;
/// In the trigger function's body, the definition follows this text as one line of JSON. A dump can omit an SQL
/// `COMMENT`, but not a function's body.
const MARKER: &str = "-- Generated from: ";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Definition {
    version: u32,
    /// The quoted name of the outbox's schema.
    pub(super) schema: String,
    /// The source table's quoted name, with its schema.
    pub(super) table: String,
    /// The name by which the mapping refers to the source table.
    pub(super) alias: String,
    pub(super) mapping: Mapping,
    pub(super) payload: Payload,
}

/// What the trigger may assume about a payload. It still handles any other payload, but more slowly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Payload {
    Jsonb,
    /// The payload has any type, and binary payloads are enabled.
    Binary,
    Unknown,
}

impl Definition {
    pub(super) fn new(schema: &str, table: &str, alias: &str, mapping: &Mapping, payload: Payload) -> Self {
        Self {
            version: VERSION,
            schema: schema.to_owned(),
            table: table.to_owned(),
            alias: alias.to_owned(),
            mapping: mapping.clone(),
            payload,
        }
    }

    pub(super) fn is_of_later_release(&self) -> bool {
        self.version > VERSION
    }

    /// Reads the definition from the body of a trigger function.
    pub(super) fn parse(trigger: &str) -> Option<Self> {
        serde_json::from_str(trigger.lines().find_map(|line| line.strip_prefix(MARKER))?).ok()
    }

    /// Recovers the definition from the bodies of the functions `_map` and `_copy` of version 1.1.0, which stored none.
    /// The payload's type is unknown.
    pub(super) fn parse_version_1(map: &str, copy: &str) -> Option<Self> {
        let mut map = Template(map.split_once("\n        select (")?.1);
        let key = map.until(")::text, (")?;
        let topic = map.until(")::text, (")?;
        let id = map.until(")::text, nullif((")?;
        let event_type = map.until(")::text, ''), (")?;
        let headers = map.until(")::jsonb,")?;
        map.skip("from (select (brew_row).*) as ")?;
        let alias = map.until(",")?;
        map.skip("lateral (select coalesce((")?;
        let payload = map.until("), null) as brew_value")?;

        let mut copy = Template(copy);
        let has_done = copy.0.contains("if not true or (select bool_and");
        copy.skip(" as brew_source from ")?;
        let table = copy.until(" as ")?;
        copy.skip(" where (")?;
        let pending = copy.until(") order by ")?;
        let order_by = copy.until(&format!(", {alias}.ctid limit"))?;
        copy.skip("insert into ")?;
        let schema = copy.until(".outbox ")?;
        copy.skip("_map(brew_next.brew_source);")?;
        let done = if !has_done {
            None
        } else if copy.0.trim_start().starts_with("delete") {
            Some("delete")
        } else {
            copy.skip(&format!("update {table} as {alias} set "))?;
            Some(copy.until(" where tableoid = brew_table")?)
        };

        let unless = |text: &str, default: &str| (text != default).then(|| text.to_owned());
        let mapping = Mapping {
            key: key.to_owned(),
            topic: topic.to_owned(),
            payload: payload.to_owned(),
            id: unless(id, "null"),
            event_type: unless(event_type, "null"),
            headers: unless(headers, "null"),
            pending: unless(pending, "true"),
            order_by: unless(order_by, "null::integer"),
            done: done.map(str::to_owned),
        };
        Some(Self::new(schema, table, alias, &mapping, Payload::Unknown))
    }
}

/// The unread rest of a filled-in template.
struct Template<'t>(&'t str);

impl<'t> Template<'t> {
    fn skip(&mut self, text: &str) -> Option<()> {
        self.0 = self.0.split_once(text)?.1;
        Some(())
    }

    /// Reads one SQL fragment, which ends at the first `end` that is outside quotes and parentheses.
    fn until(&mut self, end: &str) -> Option<&'t str> {
        let mut depth = 0;
        let mut open_quote = None;
        for (position, character) in self.0.char_indices() {
            let (fragment, rest) = self.0.split_at(position);
            if let (0, None, Some(rest)) = (depth, open_quote, rest.strip_prefix(end)) {
                self.0 = rest;
                return Some(fragment);
            }
            match (open_quote, character) {
                (Some(quote), _) if quote == character => open_quote = None,
                (None, '\'' | '"') => open_quote = Some(character),
                (None, '(') => depth += 1,
                (None, ')') if depth == 0 => return None,
                (None, ')') => depth -= 1,
                _ => {}
            }
        }
        None
    }
}
