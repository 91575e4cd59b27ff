//! The ways in which Brew can be installed. In each, the roles `owner`, `writer` and `publisher` are separate, and the
//! application has the table `app.events`.

pub(crate) struct Installation {
    pub(crate) name: &'static str,
    /// The values that replace the defaults in `site.rs`.
    pub(crate) variables: &'static [(&'static str, &'static str)],
    /// A script that installs Brew. It can call the functions of `prelude.sh`.
    pub(crate) install: &'static str,
    /// The statement that writes the event `:n` of the aggregate `:key`. Variables start with `$`.
    pub(crate) write: &'static str,
}

const SCHEMA: (&str, &str) = ("SCHEMA", "box");
const SCHEMA_IN_URL: (&str, &str) = ("URL_SCHEMA", "box");
const IS_BRIDGED: (&str, &str) = ("IS_BRIDGED", "true");

const MIGRATE: &str = r#"as_owner outbox-publisher migrate --name "$NAME" --publisher-role publisher"#;
const APPEND: &str = "select $SCHEMA.outbox_append(':key', '$TOPIC', ':n')";
const INSERT: &str = "insert into $TABLE (key, body) values (':key', ':n')";

pub(crate) const INSTALLATIONS: &[Installation] = &[
    Installation { name: "default schema", variables: &[], install: MIGRATE, write: APPEND },
    Installation {
        name: "separate schema",
        variables: &[SCHEMA, SCHEMA_IN_URL],
        install: MIGRATE,
        write: APPEND,
    },
    Installation {
        name: "tenant",
        variables: &[("SCHEMA", "tenant_a"), ("URL_SCHEMA", "tenant_*")],
        install: r#"
            sql 'create schema tenant_a authorization owner; create schema tenant_b authorization owner'
            as_owner outbox-publisher migrate --publisher-role publisher"#,
        write: APPEND,
    },
    Installation {
        name: "adopted table",
        variables: &[],
        install: r#"
            sql "set role owner; create table outbox (id bigserial primary key, aggregate_id text, topic text,
                     payload jsonb, created_at timestamptz default now(), published_at timestamptz);
                 insert into outbox values (default, 'old', '$TOPIC', '0', '2020-01-01', '2020-01-01')"
            as_owner outbox-publisher migrate --adopt --writers-lock-first --name "$NAME" --publisher-role publisher"#,
        write: "insert into $SCHEMA.outbox (aggregate_id, topic, payload) values (':key', '$TOPIC', ':n')",
    },
    Installation {
        name: "bridge",
        variables: &[SCHEMA, SCHEMA_IN_URL, IS_BRIDGED],
        install: r#"
            as_owner outbox-publisher bridge --name "$NAME" --table app.events --key key --topic "'$TOPIC'" \
                --payload body --pending 'sent_at is null' --order-by body --done 'sent_at = now()'
            as_owner outbox-publisher migrate --publisher-role publisher"#,
        write: INSERT,
    },
    Installation {
        name: "bridge without --done",
        variables: &[SCHEMA, SCHEMA_IN_URL, IS_BRIDGED],
        install: r#"
            as_owner outbox-publisher bridge --name "$NAME" --table app.events --key key --topic "'$TOPIC'" \
                --payload body::text
            as_owner outbox-publisher migrate --publisher-role publisher"#,
        write: INSERT,
    },
    Installation {
        name: "CDC",
        variables: &[],
        install: r#"
            as_owner outbox-publisher migrate --name "$NAME" --publisher-role publisher
            as_admin outbox-publisher setup-cdc
            brewctl outbox mode cdc"#,
        write: APPEND,
    },
    Installation {
        name: "exactly-once delivery",
        variables: &[("BREW__SOURCES__DEFAULT__DELIVERY", "exactly-once")],
        install: r#"
            as_owner outbox-publisher migrate --name "$NAME" --publisher-role publisher
            brewctl topics --outbox "$NAME""#,
        write: APPEND,
    },
    Installation {
        name: "connector mode",
        variables: &[SCHEMA, SCHEMA_IN_URL, IS_BRIDGED, ("IS_CONNECTOR", "true")],
        install: r#"
            as_owner outbox-publisher migrate --name "$NAME" --publisher-role publisher
            create_connector"#,
        write: INSERT,
    },
    // The operation meets waiting timers, because only a publisher fires them.
    Installation {
        name: "timers",
        variables: &[SCHEMA, SCHEMA_IN_URL],
        install: MIGRATE,
        write: "select $SCHEMA.outbox_schedule(key, now(), ':key', '$TOPIC', ':n') from unnest('{:n, x}'::text[]) key;
                select $SCHEMA.outbox_cancel('x')",
    },
    // A consumer that appends a follow-up event. It gets each event twice, and the first event again and again.
    Installation {
        name: "SQL inbox",
        variables: &[SCHEMA, SCHEMA_IN_URL],
        install: r#"as_owner outbox-publisher migrate --inbox --name "$NAME" --publisher-role publisher"#,
        write:
            "select $SCHEMA.outbox_append(case id when '1' then 'key-1' else ':key' end, '$TOPIC', id::jsonb)
                  from unnest('{:n, :n, 1}'::text[]) id where $SCHEMA.inbox_accept('consumer', id)",
    },
];
