//! Builds a bridge's SQL from the templates in `sql/bridge/`.

use super::{Bridge, Mapping, SHORT_TIMEOUTS};
use crate::install::quoted;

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

const RETURNS_EVENT: &str = "returns table (brew_key text, brew_topic text, brew_payload jsonb, brew_event_id uuid, \
    brew_event_type text, brew_headers jsonb) rows 1";

/// Returns the statements that apply the functions' settings to the current transaction.
pub(super) fn set_local_sql() -> String {
    PINNED.map(|setting| format!("set local {setting};")).concat()
}

impl Bridge {
    fn function(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    /// Returns the statements that install the outbox, and create or replace the bridge's functions.
    pub(super) fn define_sql(&self, mapping: &Mapping) -> String {
        let Self { table, alias, schema, name, .. } = self;
        let (function, table_literal) = (self.function(), quoted(table));
        let done = mapping.done_sql(table, alias, "tableoid = brew_table and ctid = brew_ctid");
        let (has_done, done) =
            (done.is_some(), done.map_or("null".to_owned(), |sql| sql + " into brew_still_pending"));

        let map = format!(
            include_str!("../../sql/bridge/map.sql"),
            key = mapping.key,
            topic = mapping.topic,
            payload = mapping.payload,
            id = mapping.id.as_deref().unwrap_or("null"),
            event_type = mapping.event_type.as_deref().unwrap_or("null"),
            headers = mapping.headers.as_deref().unwrap_or("null"),
            pending = mapping.pending(),
            key_query = quoted(&format!("select ({})::text from (select ($1).*) as {alias}", mapping.key)),
            name = name,
            alias = alias,
            schema = schema,
            table_literal = table_literal,
        );
        let trigger = format!(
            include_str!("../../sql/bridge/trigger.sql"),
            name = name,
            schema_literal = quoted(schema),
            schema = schema,
            function = function,
            has_done = has_done,
            done = done,
        );
        let copy = format!(
            include_str!("../../sql/bridge/copy.sql"),
            table_literal = table_literal,
            table = table,
            alias = alias,
            schema = schema,
            function = function,
            pending = mapping.pending(),
            order_by = mapping.order_by(),
            has_done = has_done,
            done = done,
        );
        let grant = format!(
            include_str!("../../sql/bridge/grant.sql"),
            table_literal = table_literal,
            schema_literal = quoted(schema),
            name = name,
        );
        let map_saved = format!(
            include_str!("../../sql/bridge/map_saved.sql"),
            table = table,
            table_literal = table_literal,
            function = function,
        );
        let describe = format!(
            include_str!("../../sql/bridge/describe.sql"),
            table_literal = table_literal,
            schema_literal = quoted(schema),
            name = name,
            expressions_literal = quoted(&mapping.expressions()),
        );

        let create = |signature: &str, body: &str| {
            let (settings, body) = (PINNED.join("\nset "), quoted(&format!("\n{body}")));
            format!(
                "create or replace function {function}{signature}\nlanguage plpgsql security definer\nset {settings}\n\
                 as {body};\n"
            )
        };
        [
            self.prepare_outbox.clone(),
            create(&format!("_map(brew_row anyelement) {RETURNS_EVENT}"), &map),
            create(&format!("_map_saved(brew_json text) {RETURNS_EVENT}"), &map_saved),
            // Forbid sequential scans, because the trigger updates or deletes the source row (see `Mapping::done`). In
            // a serializable transaction, a sequential scan would take a predicate lock on the whole table.
            create("() returns trigger set enable_seqscan = off set jit = off", &trigger),
            // Fail if a row-level security policy could hide pending rows.
            create("_copy(brew_limit bigint) returns bigint set row_security = off", &copy),
            format!("do {};\n", quoted(&describe)),
            format!("do {};\n", quoted(&grant)),
        ]
        .concat()
    }

    /// Returns the statements that enable binary payloads if the outbox is still unused. With `are_needed`, the
    /// statements then raise an error if binary payloads are still disabled.
    pub(super) fn binary_payloads_sql(&self, are_needed: bool) -> String {
        let check = format!(
            "begin if {are_needed} and not {}.outbox_binary_enabled() then
                 raise exception '--payload is not jsonb, so it needs binary payloads'
                     using hint = 'Upgrade every publisher of this outbox, then run `brewctl outbox enable-binary`.';
             end if; end",
            self.schema
        );
        let enable = format!(include_str!("../../sql/bridge/enable_binary.sql"), schema = self.schema);
        format!("{enable}do {};\n", quoted(&check))
    }

    /// Adds a step to the bridge's first installation. The step pauses the outbox if `slot`, the replication slot of a
    /// Debezium connector, exists.
    pub fn pause_if_slot_exists(&mut self, slot: &str) {
        self.prepare_outbox += &format!(
            include_str!("../../sql/bridge/pause.sql"),
            schema = self.schema,
            slot_literal = quoted(slot),
            table_literal = quoted(&self.table),
        );
    }

    /// Returns the query that counts the pending rows, up to `$1`.
    pub(super) fn count_pending_sql(&self, mapping: &Mapping) -> String {
        let (Self { table, alias, .. }, pending) = (self, mapping.pending());
        format!("select count(*) from (select from {table} as {alias} where ({pending}) limit $1) as pending")
    }

    pub(super) fn activate_sql(&self) -> String {
        let body = format!(
            include_str!("../../sql/bridge/activate.sql"),
            table = self.table,
            table_literal = quoted(&self.table),
            function = self.function(),
        );
        format!("{SHORT_TIMEOUTS}do {};\n", quoted(&body))
    }

    pub(super) fn copy_sql(&self, rows: i64) -> String {
        format!("select {}_copy({rows});\n", self.function())
    }

    pub(super) fn remap_sql(&self) -> String {
        format!(include_str!("../../sql/bridge/remap.sql"), function = self.function())
    }

    /// Returns the query that maps the first `$1` pending rows to Kafka records.
    pub(super) fn sample_sql(&self, mapping: &Mapping) -> String {
        let (Self { table, alias, .. }, function) = (self, self.function());
        let (pending, order_by) = (mapping.pending(), mapping.order_by());
        format!(
            "select brew_topic as topic, brew_key as key,
                    ((brew_headers - 'outbox-binary-content-type')
                        || jsonb_build_object('event-type', brew_event_type))::text as headers,
                    substr(case when brew_headers ? 'outbox-binary-content-type'
                                then decode(brew_payload #>> '{{}}', 'base64')
                                else convert_to(brew_payload::text, 'UTF8') end, 1, 1000) as value
               from (select {alias}.*::{table} as brew_source from {table} as {alias}
                      where ({pending}) order by {order_by} limit $1) as first, {function}_map(brew_source)"
        )
    }
}
