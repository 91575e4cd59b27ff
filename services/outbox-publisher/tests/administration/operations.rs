//! The routine operations. A script can call the functions of `prelude.sh`, and read the variables of `site.rs`.

use Effect::{Harmless, LosesEvents, MayNeedFix};
use Step::{Doctor, Publish, Recipe, Run, Write};

pub(crate) struct Operation {
    pub(crate) name: &'static str,
    pub(crate) effect: Effect,
    pub(crate) steps: &'static [Step],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// `doctor` must pass.
    Harmless,
    /// `doctor` may fail, but no event may be lost.
    MayNeedFix,
    /// Events may also be lost, if `doctor` says so.
    LosesEvents,
}

pub(crate) enum Step {
    Run(&'static str),
    /// Runs the first shell block after this heading in `docs/operations/maintenance.md`.
    Recipe(&'static str),
    Write,
    Publish,
    /// Runs `doctor`, and applies its fixes. Every cell does this after its last write but one. An operation needs this
    /// step only if no fix could undo the later harm, such as the order of events that were already appended.
    Doctor,
}

const fn operation(name: &'static str, effect: Effect, steps: &'static [Step]) -> Operation {
    Operation { name, effect, steps }
}

const RENAME_SCHEMA: &str =
    r#"sql "alter schema $SCHEMA rename to ${SCHEMA}_new"; use_schema "${SCHEMA}_new""#;

pub(crate) const OPERATIONS: &[Operation] = &[
    operation("rename the schema", MayNeedFix, &[Run(RENAME_SCHEMA)]),
    operation(
        "rename the schema by the recipe",
        Harmless,
        &[
            Run(r#"assign NEW_SCHEMA "${SCHEMA}_new""#),
            Recipe("## Rename a schema"),
            Run(r#"use_schema "$NEW_SCHEMA""#),
        ],
    ),
    operation(
        "rename the schema and reuse its name",
        MayNeedFix,
        &[Run(r#"
        old=$SCHEMA; sql "alter schema $old rename to ${old}_new; create schema $old authorization owner"
        SCHEMA=$old URL_SCHEMA=$old as_owner outbox-publisher migrate --inbox --publisher-role publisher
        grant_writer; sql "grant all on schema $old to public; grant all on all tables in schema $old to writer"
        use_schema "${old}_new""#)],
    ),
    operation(
        "rename the application's schema",
        MayNeedFix,
        &[Run("sql 'alter schema app rename to shop'; assign TABLE shop.events")],
    ),
    operation(
        "rename the application's table",
        MayNeedFix,
        &[Run("sql 'alter table app.events rename to journal'; assign TABLE app.journal")],
    ),
    operation(
        "replace the application's table",
        LosesEvents,
        &[Run("sql 'alter table app.events rename to events_old'; create_table")],
    ),
    operation(
        "recreate the application's table",
        LosesEvents,
        &[Run("sql 'drop table app.events'; create_table")],
    ),
    operation(
        "rename the outbox table",
        MayNeedFix,
        &[Run(r#"sql "alter table $SCHEMA.outbox rename to outbox_old""#)],
    ),
    operation(
        "move the outbox table to another schema",
        MayNeedFix,
        &[Run(r#"sql "alter table $SCHEMA.outbox set schema app""#)],
    ),
    operation(
        "rename the database",
        Harmless,
        &[Run("DB=postgres sql 'alter database shop rename to store'; assign DB store")],
    ),
    operation(
        "rename the owner",
        Harmless,
        &[Run("sql 'alter role owner rename to boss'; assign OWNER boss")],
    ),
    operation(
        "reassign the owner's objects",
        MayNeedFix,
        &[Run(r#"
        sql 'create role heir login in role publisher; reassign owned by owner to heir; drop owned by owner'
        assign OWNER heir"#)],
    ),
    operation(
        "reassign the publisher's objects",
        MayNeedFix,
        &[Run("sql 'reassign owned by publisher to owner'")],
    ),
    operation(
        "give the application's table a new owner",
        MayNeedFix,
        &[Run(r#"
        sql 'create role heir role owner; grant usage on schema app to heir; alter table app.events owner to heir'"#)],
    ),
    operation(
        "revoke everything from the publisher",
        MayNeedFix,
        &[Run(r#"
        sql "revoke all on all tables in schema $SCHEMA from publisher;
             revoke all on schema $SCHEMA from publisher, public""#)],
    ),
    operation(
        "revoke EXECUTE from PUBLIC",
        MayNeedFix,
        &[Run(r#"
        sql "revoke execute on all functions in schema $SCHEMA from public"; grant_writer"#)],
    ),
    operation(
        "grant EXECUTE on all functions",
        Harmless,
        &[Run(r#"sql "grant execute on all functions in schema $SCHEMA to public""#)],
    ),
    operation(
        "change the database's search path",
        Harmless,
        &[Run("sql 'alter database shop set search_path = app, public'")],
    ),
    operation("restore a full dump", Harmless, &[Run("restore")]),
    operation(
        "restore without owners and ACLs",
        MayNeedFix,
        &[Run("restore --no-owner --no-acl --role owner; grant_writer")],
    ),
    operation(
        "restore without owners and ACLs as a superuser",
        MayNeedFix,
        &[Run(r#"
        restore --no-owner --no-acl; grant_writer; assign OWNER admin"#)],
    ),
    operation(
        "restore without ACLs and comments",
        MayNeedFix,
        &[Run("restore --no-acl --no-comments; grant_writer")],
    ),
    operation("restore only the schema", LosesEvents, &[Run("restore --schema-only")]),
    operation(
        "restore the schema, then the data",
        MayNeedFix,
        &[
            Run(r#"
        pg_dump -Fc -f data.dump "$(url admin)"; restore --schema-only"#),
            Recipe("## Restore only the data"),
        ],
    ),
    operation(
        "restore the application's table from a data-only dump",
        Harmless,
        &[
            Run(r#"
        pg_dump --data-only --table app.events -Fc -f data.dump "$(url admin)"; sql 'truncate app.events'"#),
            Recipe("## Restore only the data"),
        ],
    ),
    operation(
        "restore over the same database",
        Harmless,
        &[Run(r#"
        pg_dump -Fc -f dump "$(url admin)"; pg_restore --clean --if-exists -f restore.sql dump
        psql -X -1 -v ON_ERROR_STOP=1 "$(url admin)" \
            -c "drop table if exists $SCHEMA.outbox, tenant_b.outbox" -f restore.sql"#)],
    ),
    operation(
        "clone from a template",
        Harmless,
        &[Run("DB=postgres sql 'create database clone template shop owner owner'; assign DB clone")],
    ),
    operation(
        "copy the schema from a dump",
        MayNeedFix,
        &[Run(r#"
        sql "alter schema $SCHEMA rename to ${SCHEMA}_copy"; pg_dump --schema "${SCHEMA}_copy" -f dump "$(url admin)"
        sql "alter schema ${SCHEMA}_copy rename to $SCHEMA"; psql -X -v ON_ERROR_STOP=1 "$(url admin)" -f dump
        sql "delete from ${SCHEMA}_copy.outbox""#)],
    ),
    operation(
        "restore a base backup",
        Harmless,
        &[Run(r#"
        as_postgres pg_basebackup --checkpoint fast -D copy -d "$(url admin)"
        stop_server old; start_server copy "$PORT""#)],
    ),
    operation(
        "add a column to the application's table",
        Harmless,
        &[Run("sql 'alter table app.events add note text default now()'")],
    ),
    operation(
        "add a column and an index to the outbox",
        Harmless,
        &[Run(r#"
        sql "alter table $SCHEMA.outbox add note text; create index on $SCHEMA.outbox (topic)""#)],
    ),
    operation(
        "give published_at a default",
        MayNeedFix,
        &[Run(r#"sql "alter table $SCHEMA.outbox alter published_at set default now()""#), Doctor],
    ),
    operation(
        "drop the outbox's defaults",
        MayNeedFix,
        &[Run(r#"
        sql "alter table $SCHEMA.outbox alter id drop default, alter source drop default""#)],
    ),
    operation(
        "restart the sequence",
        MayNeedFix,
        &[Run(r#"sql "alter sequence $SCHEMA.outbox_id_seq restart""#)],
    ),
    operation(
        "detach today's partition",
        MayNeedFix,
        &[Run(r#"sql "alter table $SCHEMA.outbox detach partition $(today)""#)],
    ),
    operation(
        "make today's partition unlogged, then crash",
        MayNeedFix,
        &[
            Run(r#"sql "alter table $(today) set unlogged""#),
            Doctor,
            Run(r#"stop_server old immediate; start_server old "$PORT""#),
        ],
    ),
    operation(
        "disable triggers during a load",
        LosesEvents,
        &[
            Run("sql 'alter table app.events disable trigger all'"),
            Write,
            Run("sql 'alter table app.events enable trigger all'"),
            Doctor,
        ],
    ),
    operation("vacuum full and reindex", Harmless, &[Run("sql 'vacuum full'; sql 'reindex database shop'")]),
    operation(
        "replicate into a newer Postgres by the recipe",
        Harmless,
        &[
            Run("start_green"),
            Recipe("### Start the replication"),
            Write,
            Publish,
            Run("add_partition"),
            Write,
            Recipe("### Switch over"),
            Run(r#"assign PORT "$OTHER_PORT""#),
        ],
    ),
    operation(
        "replicate into a newer Postgres without precautions",
        MayNeedFix,
        &[
            Run(r#"
            start_green; pg_dump --schema-only "$BLUE" | psql -X -v ON_ERROR_STOP=1 "$GREEN"
            sql 'create publication move for all tables'
            PORT=$OTHER_PORT sql "create subscription move connection '$BLUE' publication move"; await_subscriber"#),
            Doctor,
            Run("add_partition"),
            Write,
            Run(r#"await_subscriber; assign PORT "$OTHER_PORT"; sql 'drop subscription move'"#),
        ],
    ),
    operation(
        "pg_upgrade by the recipe",
        Harmless,
        &[
            Run(r#"init_server new "$NEW_BIN" "$PORT"; assign RECIPE_USER postgres"#),
            Recipe("## Upgrade with pg_upgrade"),
        ],
    ),
    operation("connect through a pooler", MayNeedFix, &[Run("start_pooler")]),
];

impl Operation {
    /// Whether the operation can replace the database or its publication. A connector's slot does not follow.
    pub(crate) fn can_break_slot(&self) -> bool {
        ["restore", "clone", "replicate", "pg_upgrade"].iter().any(|verb| self.name.starts_with(verb))
    }
}
