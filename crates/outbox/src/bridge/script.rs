//! Builds a bridge's SQL from the templates in `sql/bridge/`.

use super::definition::{Definition, Payload};
use crate::quote::quoted;

/// Every bridge function runs with these settings, so that a writer's session settings cannot change an event.
const PINNED: [&str; 7] = [
    "search_path = pg_catalog, pg_temp",
    "timezone = 'UTC'",
    "datestyle = 'ISO, MDY'",
    "intervalstyle = postgres",
    "extra_float_digits = 1",
    "bytea_output = hex",
    "standard_conforming_strings = on",
];

/// What a bridge's functions append to the name of its trigger function. Only version 1.1.0 has `_map`.
pub(super) const SUFFIXES: [&str; 8] =
    ["", "_event", "_map_saved", "_copy", "_pending", "_trial", "_topics", "_map"];

/// The `WHEN` condition of the trigger for replica sessions. It skips the rows of a restore and of logical replication,
/// which their source database has published. Both set an empty `search_path`. A dump also turns
/// `check_function_bodies` off, and a replication worker runs no query. The trigger function cannot make this check,
/// because Postgres 16 refuses to even queue a deferred trigger in a replication worker. The first test matters after
/// `ENABLE TRIGGER ALL`.
pub(super) const CONDITION: &str = "current_setting('session_replication_role') = 'replica' \
    and (current_setting('search_path') <> '' \
    or current_setting('check_function_bodies') = 'on' and current_query() is not null)";

const RETURNS_EVENT: &str = "returns table (brew_key text, brew_topic text, brew_payload jsonb, brew_event_id uuid, \
    brew_event_type text, brew_headers jsonb) rows 1";

/// Selects a payload of any type as jsonb if it is jsonb, then its type, then its text if it is not jsonb.
const ANY_PAYLOAD: &str = "case when pg_typeof(brew_value) = 'jsonb'::regtype then to_jsonb(brew_value) end, \
    pg_typeof(brew_value), case when pg_typeof(brew_value) <> 'jsonb'::regtype then brew_value::text end";

/// The variables that `map.sql` needs in addition to the outbox row's columns.
const MAP_VARIABLES: &str = "brew_id text; brew_payload_type regtype; brew_text text; brew_bytes bytea; \
    brew_cause text; brew_is_enabled boolean;";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Install,
    /// The script runs in a transaction that is rolled back, and also creates the functions `_trial` and `_topics`.
    Trial,
}

/// One of a bridge's functions.
pub(super) struct Function {
    pub(super) suffix: &'static str,
    /// The parameters and the result type.
    signature: String,
    pub(super) is_definer: bool,
    pub(super) settings: Vec<&'static str>,
    pub(super) body: String,
}

impl Function {
    /// Describes a `SECURITY DEFINER` function that has the pinned settings and `more_settings`.
    fn definer(suffix: &'static str, signature: &str, more_settings: &[&'static str], body: String) -> Self {
        let settings = [&PINNED, more_settings].concat();
        Self { suffix, signature: signature.to_owned(), is_definer: true, settings, body }
    }

    pub(super) fn parameters(&self) -> &str {
        self.signature.split(['(', ')']).nth(1).unwrap_or_default()
    }

    pub(super) fn create_sql(&self, prefix: &str) -> String {
        let Self { suffix, signature, .. } = self;
        let security = if self.is_definer { "definer" } else { "invoker" };
        let settings: String = self.settings.iter().map(|setting| format!("set {setting}\n")).collect();
        let body = quoted(&format!("\n{}", self.body));
        format!(
            "create or replace function {prefix}{suffix}{signature}\nlanguage plpgsql security {security}\n\
             {settings}as {body};\n"
        )
    }
}

/// Returns the statements that apply the functions' settings to the current transaction.
pub(super) fn set_local_sql() -> String {
    PINNED.map(|setting| format!("set local {setting};")).concat()
}

/// Returns an SQL condition that is true if `t`, a row of `pg_trigger`, is defined as `activate.sql` defines it.
pub(super) fn trigger_is_current_sql() -> String {
    let plain = |sql: &str| format!(r"regexp_replace(lower({sql}), '::text|[\s()]', '', 'g')");
    format!(
        "t.tgtype = 5 and t.tginitdeferred and case t.tgname when 'brew_bridge' then t.tgqual is null
             when 'brew_bridge_replica' then {} is not distinct from {} else false end",
        plain("substring(pg_get_triggerdef(t.oid) from ' WHEN (.*) EXECUTE ')"),
        plain(&quoted(CONDITION))
    )
}

/// Returns the functions of the bridge `name` in `schema`. The first is the trigger function.
pub(super) fn functions(
    definition: &Definition,
    schema: &str,
    name: &str,
    purpose: Purpose,
) -> Vec<Function> {
    let Definition { table, alias, mapping, payload, .. } = definition;
    let function = format!("{schema}.{name}");
    let table_literal = quoted(table);
    let schema_literal = quoted(schema);
    let pending = mapping.pending();
    let has_done = mapping.done.is_some();
    let done_in = |table: &str, condition: &str| {
        mapping
            .done_sql(table, alias, condition)
            .map_or("null".to_owned(), |sql| sql + " into brew_still_pending")
    };
    let done = done_in(table, "tableoid = brew_table and ctid = brew_ctid");
    // SQL cannot contain a NUL, so that character marks the place of the table's name.
    let dynamic_done = mapping.done_sql("\0", alias, "ctid = $1").unwrap_or_default();
    let (done_before_table, done_after_table) = dynamic_done.split_once('\0').unwrap_or_default();
    let check_caller =
        format!(include_str!("../../sql/bridge/check_caller.sql"), function_literal = quoted(&function));
    let check_table =
        format!(include_str!("../../sql/bridge/check_table.sql"), table_literal = table_literal);
    let map = |row: &str, is_jsonb: bool| {
        let value = &mapping.payload;
        // `coalesce` converts a domain to its base type. With a jsonb argument, it fails once the payload has another
        // type.
        let payload_columns = match is_jsonb {
            true => format!("coalesce(({value}), null::jsonb), 'jsonb'::regtype, null::text"),
            false => ANY_PAYLOAD.to_owned(),
        };
        let payload_source = match is_jsonb {
            true => String::new(),
            false => {
                format!(", lateral (select coalesce(({value}), null) as brew_value offset 0) as brew_mapped")
            }
        };
        format!(
            include_str!("../../sql/bridge/map.sql"),
            row = row,
            key = mapping.key,
            topic = mapping.topic,
            payload_columns = payload_columns,
            payload_source = payload_source,
            id = mapping.id.as_deref().unwrap_or("null"),
            event_type = mapping.event_type.as_deref().unwrap_or("null"),
            headers = mapping.headers.as_deref().unwrap_or("null"),
            pending = pending,
            alias = alias,
            is_binary = *payload == Payload::Binary,
            table_literal = table_literal,
        )
    };

    let trigger = format!(
        include_str!("../../sql/bridge/trigger.sql"),
        definition = serde_json::json!(definition),
        map_variables = MAP_VARIABLES,
        map = map("new", *payload == Payload::Jsonb),
        name = name,
        schema = schema,
        schema_literal = schema_literal,
        function_literal = quoted(&function),
        table_literal = table_literal,
        has_done = has_done,
        done = done,
        done_before_table = quoted(done_before_table),
        done_after_table = quoted(done_after_table),
    );
    let event = format!(
        include_str!("../../sql/bridge/event.sql"),
        map_variables = MAP_VARIABLES,
        map = map("brew_row", false),
        key_query = quoted(&format!("select ({})::text from (select ($1).*) as {alias}", mapping.key)),
        pending_query = quoted(&format!("select ({pending}) is true from (select ($1).*) as {alias}")),
        name = name,
        table_literal = table_literal,
    );
    let map_saved = format!(
        include_str!("../../sql/bridge/map_saved.sql"),
        check_caller = check_caller,
        check_table = check_table,
        table = table,
        table_literal = table_literal,
        schema_literal = schema_literal,
        function = function,
    );
    let copy = format!(
        include_str!("../../sql/bridge/copy.sql"),
        check_caller = check_caller,
        check_table = check_table,
        table = table,
        alias = alias,
        schema = schema,
        schema_literal = schema_literal,
        function = function,
        pending = pending,
        order_by = mapping.order_by(),
        done = done,
    );
    let count_pending = format!(
        include_str!("../../sql/bridge/pending.sql"),
        check_table = check_table,
        table = table,
        alias = alias,
        pending = if has_done { pending } else { "false" },
    );
    // Forbid sequential scans if the trigger updates or deletes the source row. In a serializable transaction, a
    // sequential scan would take a predicate lock on the whole table.
    let trigger_settings: &[_] = if has_done { &["enable_seqscan = off", "jit = off"] } else { &[] };
    // These functions fail if a row-level security policy could hide pending rows.
    let sees_every_row = ["row_security = off"];
    let mut all = vec![
        Function::definer("", "() returns trigger", trigger_settings, trigger),
        Function {
            suffix: "_event",
            signature: format!("(brew_row anyelement, brew_home text) {RETURNS_EVENT}"),
            is_definer: false,
            settings: Vec::new(),
            body: event,
        },
        Function::definer("_map_saved", &format!("(brew_json text) {RETURNS_EVENT}"), &[], map_saved),
        Function::definer("_copy", "(brew_limit bigint) returns bigint", &sees_every_row, copy),
        Function::definer("_pending", "() returns bigint", &sees_every_row, count_pending),
    ];
    if purpose == Purpose::Trial {
        let trial = format!(
            include_str!("../../sql/bridge/trial.sql"),
            has_done = has_done,
            check_caller = check_caller,
            done = done_in("pg_temp.brew_trial", "true"),
            table = table,
            table_literal = table_literal,
            schema_literal = schema_literal,
            alias = alias,
            pending = pending,
            order_by = mapping.order_by(),
            function = function,
        );
        let signature = "(brew_limit bigint) returns table (brew_record_topic text, brew_record_key text, \
            brew_record_headers text, brew_record_value bytea)";
        all.push(Function::definer("_trial", signature, &[], trial));

        let topics = format!(
            include_str!("../../sql/bridge/topics.sql"),
            check_caller = check_caller,
            table = table,
            alias = alias,
            topic = mapping.topic,
            pending = pending,
        );
        all.push(Function::definer("_topics", "() returns setof text", &[], topics));
    }
    all
}
