//! The connectors whose records are compared, with their tables and rows.

use crate::connect::connector_properties;

/// A connector, and the table that it reads.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) payload_type: &'static str,
    /// Further options. `@` abbreviates `transforms.outbox.`.
    pub(crate) options: &'static str,
}

const JSON: &str = "
    key.converter=org.apache.kafka.connect.json.JsonConverter
    key.converter.schemas.enable=false
    value.converter=org.apache.kafka.connect.json.JsonConverter
    value.converter.schemas.enable=false";

/// The cases whose names start with `json` also have the options in [`JSON`].
pub(crate) const CASES: [Case; 9] = [
    Case { name: "string", payload_type: "jsonb", options: "" },
    Case {
        name: "string_custom",
        payload_type: "text",
        options: r"
            @table.field.event.id=Seq
            @table.field.event.key=tenant
            @route.by.field=type
            @route.topic.regex=PREFIX\\.(?<kind>[a-z]+)-(\\d+)
            @route.topic.replacement=PREFIX.$2.${kind}
            @route.tombstone.on.empty.payload=true
            @table.field.additional.missing=ignore
            @table.fields.additional.placement=type:header:event-type,Seq:header:seq,flag:header,blob:header,\
                meta:header, at:header,at3:header,zoned:header,zoned3:header,absent:header",
    },
    Case {
        name: "json",
        payload_type: "jsonb",
        options: "@table.fields.additional.placement=type:header:eventType",
    },
    Case {
        name: "json_headers",
        payload_type: "bytea",
        options: "
            header.converter=org.apache.kafka.connect.json.JsonConverter
            header.converter.schemas.enable=false
            @table.field.event.key=tenant
            @route.tombstone.on.empty.payload=true
            @table.fields.additional.placement=type:header,Seq:header,at:header",
    },
    Case { name: "json_expanded", payload_type: "jsonb", options: "@table.expand.json.payload=true" },
    Case {
        name: "json_expanded_nulls",
        payload_type: "json",
        options: "
            @table.expand.json.payload=true
            @table.json.payload.null.behavior=optional_bytes
            @route.tombstone.on.empty.payload=true",
    },
    Case {
        name: "binary",
        payload_type: "bytea",
        options: "value.converter=io.debezium.converters.BinaryDataConverter",
    },
    Case {
        name: "binary_tombstones",
        payload_type: "bytea",
        options: "
            value.converter=io.debezium.converters.BinaryDataConverter
            header.converter=org.apache.kafka.connect.storage.StringConverter
            @route.tombstone.on.empty.payload=true
            @table.fields.additional.placement=Seq:header,flag:header,meta:header",
    },
    Case {
        name: "base64",
        payload_type: "bytea",
        options: r"
            //=a comment
            after.state.only=true
            binary.handling.mode=base64
            time.precision.mode=connect
            provide.transaction.metadata=true
            producer.override.request.timeout.ms=20000
            table.include.list=^\\Qpublic.t_base\\E\\d{1\\,2}$
            predicates=selected
            predicates.selected.type=org.apache.kafka.connect.transforms.predicates.TopicNameMatches
            predicates.selected.pattern=base64.public.t_base64
            @predicate=selected
            @route.tombstone.on.empty.payload=true
            @table.fields.additional.placement=blob:header,zoned:header",
    },
];

/// The options that only connector mode supports. These tables also get [`Case::add_defaults`].
pub(crate) const CONNECTOR_CASES: [Case; 6] = [
    Case {
        name: "json_schemas",
        payload_type: "jsonb",
        options: "
            key.converter.schemas.enable=true
            value.converter.schemas.enable=true
            header.converter=org.apache.kafka.connect.json.JsonConverter
            @table.field.event.timestamp=at
            @table.fields.additional.placement=Seq:header,tenant:header,flag:header,blob:header,meta:header,at:header,\
                at3:header,zoned:header,zoned3:header,note:header,mood:header,code:header,small:header,\
                mail:header,amount:header",
    },
    Case {
        name: "json_envelope",
        payload_type: "text",
        options: "
            @table.expand.json.payload=true
            @table.json.payload.empty.array.behavior=optional_string
            @table.field.event.timestamp=at3
            schema.include.list=public
            @table.fields.additional.placement=type:envelope:eventType,flag:envelope,blob:envelope,note:envelope",
    },
    Case {
        name: "json_envelope_schemas",
        payload_type: "json",
        options: "
            value.converter.schemas.enable=true
            @route.by.field=mood
            @table.expand.json.payload=true
            @table.json.payload.null.behavior=optional_bytes
            @table.fields.additional.placement=id:envelope,zoned:envelope,mood:envelope",
    },
    Case {
        name: "string_placed",
        payload_type: "text",
        options: "@table.fields.additional.placement=type:header:content-type,Seq:header:id,note:header,flag:header",
    },
    Case {
        name: "byte_array",
        payload_type: "bytea",
        options: "
            value.converter=org.apache.kafka.connect.converters.ByteArrayConverter
            schema.exclude.list=streamed_.*,spilled_.*
            table.exclude.list=public.t_(?!byte_array).*
            producer.override.compression.type=lz4
            producer.override.max.request.size=2000000",
    },
    Case {
        name: "json_base64",
        payload_type: "bytea",
        options: "
            value.converter.schemas.enable=true
            binary.handling.mode=base64
            time.precision.mode=adaptive_time_microseconds
            @table.fields.additional.placement=at:header,at3:header",
    },
];

pub(crate) const ROWS: usize = 60;

impl Case {
    pub(crate) fn properties(&self, prefix: &str) -> String {
        let converters = if self.name.starts_with("json") { JSON } else { "" };
        let routing = format!("@route.topic.replacement=PREFIX.{}.${{routedByValue}}", self.name);
        let options = [&routing, converters, self.options].join("\n");
        let mut shared = connector_properties(self.name, &format!("t_{}", self.name));
        // Debezium refuses a connector that has both lists.
        if options.contains("table.exclude.list") {
            shared = shared.replace("table.include.list", "# table.include.list");
        }
        shared + &options.replace('@', "transforms.outbox.").replace("PREFIX", prefix)
    }

    pub(crate) fn create_table(&self) -> String {
        format!(
            r#"create table t_{} (
                   id uuid primary key, aggregatetype varchar(255), aggregateid varchar(255), type varchar(255),
                   payload {}, "Seq" bigint, tenant integer, flag boolean, blob bytea, meta jsonb,
                   at timestamp, at3 timestamp(3), zoned timestamptz, zoned3 timestamptz(3));"#,
            self.name, self.payload_type
        )
    }

    pub(crate) fn add_defaults(&self) -> String {
        format!(
            "create type {name}_mood as enum ('calm', 'glad');
             create extension if not exists citext; create domain {name}_amount as integer;
             alter table t_{name} add mail citext, add amount {name}_amount;
             alter table t_{name} add note text default 'it''s', add mood {name}_mood not null default 'glad',
                 add code char(3) default 'x', add small smallint default -1, alter id set default gen_random_uuid(),
                 alter flag set default true, alter zoned set default now(), alter payload set default '{{}}';",
            name = self.name
        )
    }

    /// Inserts [`ROWS`] rows, and deletes half of them in the same transaction.
    pub(crate) fn write(&self, prefix: &str) -> String {
        let documents = r#"'{"b":  1, "aa": [1, 2], "nested": {"none": null, "on": true}, "price": 1.5}',
                           '{"text": "Größe ☕ 😀 \"q\" \\u0041 \n \u001f </>: ,"}',
                           '{}', '"scalar"', '17', '[1, 2]', '[]', null"#;
        let payloads = match self.payload_type {
            "bytea" => format!(r"array['\x00ff80'::bytea, '', null, '{}']", "long ".repeat(30)),
            "text" => format!(r"array[{documents}, '', E' \t', 'not JSON']"),
            json => format!("array[{documents}]::{json}[]"),
        };
        format!(
            r#"insert into t_{name}
               select gen_random_uuid(), (array['Order', 'line-item'])[n % 2 + 1],
                      (array['a', 'é"\', '😀', chr(31), ' '])[n % 5 + 1] || n % 11,
                      '{prefix}.' || (array['made-1', 'paid-22', 'Unmatched'])[n % 3 + 1],
                      payloads[n % cardinality(payloads) + 1], n, n % 13 - 3, nullif(n % 3, 0) = 1, '\x00fe',
                      '{{"a":[1]}}', at, at, at, at
                 from generate_series(1, {ROWS}) n, cast({payloads} as {kind}[]) payloads,
                      lateral (select timestamp '2020-01-02 03:04:05' + n % 4 * interval '0.123450 s' as at) times;
               delete from t_{name} where "Seq" % 2 = 0;"#,
            name = self.name,
            kind = self.payload_type,
        )
    }
}
