//! Checks that a takeover could create its schema, publication and slot, and that they would stop no subscription.

use outbox::{
    Error,
    connector::{Definition, captured_tables},
    install::table_names,
};
use tokio_postgres::{Client, Row, types::Type};

/// The catalogs also show an outbox that this login may not use.
const IS_INSTALLED: &str = "
    select from pg_proc where proname = 'outbox_set_source' and pronamespace = to_regnamespace(quote_ident($1))";

/// Lists why this login could not install the tables `$2` in the schema `$1`.
const SCHEMA_OBSTACLES: &str = "
    select format('Postgres reserves the schema name %s', $1::text) as what,
           'choose another ?schema= in the database URL' as fix
     where starts_with($1, 'pg_')
    union all
    select format('the schema %s already has a table %s', $1, relname), 'choose another ?schema= in the database URL'
      from pg_class where relnamespace = to_regnamespace(quote_ident($1)) and relname = any ($2::text[])
    union all
    select format('this login cannot create the schema %s', $1),
           format('grant create on database %I to %I;', current_database(), current_user)
     where to_regnamespace(quote_ident($1)) is null and not has_database_privilege(current_database(), 'create')
    union all
    select format('this login cannot create tables in the schema %s', $1),
           format('grant usage, create on schema %I to %I;', $1, current_user)
      from pg_namespace
     where nspname = $1 and not (has_schema_privilege(oid, 'usage') and has_schema_privilege(oid, 'create'))";

/// Lists why this login could not create the slot `$1`, and the publication `$2` of the tables `$3`.
const OWN_SLOT_OBSTACLES: &str = "
    with unpublished as (
        select root.oid::regclass as name, root.relowner, root.relnamespace, bool_or(root.oid = c.oid) as is_root
          from pg_class c
          join pg_namespace n on n.oid = c.relnamespace
          join pg_class root on root.oid = coalesce(pg_partition_root(c.oid), c.oid)
         where nspname || '.' || c.relname = any ($3::text[])
           and not exists (select from pg_publication where pubname = $2::text)
         group by 1, 2, 3)
    select 'Brew needs its own replication slot, and none is free' as what,
           'drop an unused slot, or raise max_replication_slots' as fix
      from pg_replication_slots
    having count(*) >= current_setting('max_replication_slots')::int and not bool_or(slot_name = $1::text)
    union all
    select format('this login cannot create the publication %s', $2),
           format('grant create on database %I to %I;', current_database(), current_user)
      from unpublished where not has_database_privilege(current_database(), 'create')
    union all
    select format('only the owner of %s can add it to a publication', min(name::text)),
           format('as that owner, run: create publication %I for table %s with (%s);', $2,
                  (select string_agg(distinct name::text, ', ') from unpublished),
                  'publish = insert, publish_via_partition_root = ' || (select bool_and(is_root) from unpublished))
      from unpublished where not (pg_has_role(relowner, 'usage') and has_schema_privilege(relnamespace, 'usage'))
    having count(*) > 0
    union all
    select format('%s is unlogged', oid::regclass), 'make it logged, or change table.include.list'
      from unpublished, pg_class
     where relpersistence = 'u' and (oid = name or oid in (select relid from pg_partition_tree(name)))";

/// Brew writes a message to help a `decoderbufs` connector past the start of Brew's slot.
const MESSAGE_OBSTACLES: &str = "
    select 'this login cannot write messages to the WAL' as what,
           format('grant execute on function %s to %I;', oid::regprocedure, current_user) as fix
      from pg_proc where prosrc = 'pg_logical_emit_message_text' and not has_function_privilege(oid, 'execute')";

/// Lists the publications that would include a new table in the schema `$1`. It reads `pg_depend`, because Postgres 14
/// lacks `pg_publication_namespace`.
const WIDE_PUBLICATIONS: &str = "
    select pubname::text from pg_publication p
     where puballtables
        or exists (select from pg_depend entry join pg_depend home using (classid, objid)
                    where entry.refclassid = 'pg_publication'::regclass and entry.refobjid = p.oid
                      and home.refclassid = 'pg_namespace'::regclass
                      and home.refobjid = to_regnamespace(quote_ident($1)))";

/// Lists the slots through which other programs may read the publication `$1`. Only a WAL sender's command names its
/// publications, and that is hidden without `pg_read_all_stats`. A subscription is then assumed to read every
/// publication but the connector's, `$2`, unless that is the only one. A subscription is recognised by its defaults:
/// both its slot and its `application_name` have its name.
const READERS: &str = r#"
    select slot_name::text as slot,
           application_name is not distinct from slot_name
               and (names is not null or $1 <> $2 or (select count(*) from pg_publication) = 1) as is_subscription
      from pg_replication_slots
      left join pg_stat_activity on pid = active_pid
     cross join substring(query from 'publication_names"? ''([^'']*)''') names
     where database = current_database() and plugin = 'pgoutput'
       and application_name is distinct from 'brew-relay-stream'
       and (names is null or $1 = any (string_to_array(replace(names, '"', ''), ',')))"#;

/// A program that may read a publication.
pub(crate) struct Reader {
    slot: String,
    pub(crate) is_subscription: bool,
}

/// Returns warnings. Fails with `NotReadyForCdc` at the first obstacle.
pub(super) async fn check(
    client: &Client,
    definition: &Definition,
    schema: &str,
) -> Result<Vec<String>, Error> {
    if !outbox::connection::is_direct(client).await? {
        return Err(Error::NotReadyForCdc {
            what: "connector mode cannot work through a pooler".to_owned(),
            fix: "point the database URL, or direct_url, at Postgres itself".to_owned(),
        });
    }

    if definition.predecessor.is_some() {
        refuse_first(&client.query(MESSAGE_OBSTACLES, &[]).await?)?;
        let tables = captured_tables(client, definition).await?;
        let names: Vec<_> = tables.iter().map(|table| format!("{}.{}", table.schema, table.name)).collect();
        refuse_first(
            &client.query(OWN_SLOT_OBSTACLES, &[&definition.slot, &definition.publication, &names]).await?,
        )?;
    }

    if is_installed(client, schema).await? {
        return Ok(Vec::new());
    }
    let obstacles = client.query(SCHEMA_OBSTACLES, &[&schema, &table_names()]).await?;
    // Another replica may have installed the tables since the first check.
    if !is_installed(client, schema).await? {
        refuse_first(&obstacles)?;
    }
    check_readers(client, definition, schema).await
}

/// Whether `schema` has a Brew outbox.
pub(crate) async fn is_installed(client: &Client, schema: &str) -> Result<bool, Error> {
    Ok(!client.query(IS_INSTALLED, &[&schema]).await?.is_empty())
}

/// A subscription stops at the first row of a table that its own database lacks.
async fn check_readers(client: &Client, definition: &Definition, schema: &str) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    for row in client.query(WIDE_PUBLICATIONS, &[&schema]).await? {
        let publication: &str = row.try_get("pubname")?;
        for Reader { slot, is_subscription } in readers(client, publication, &definition.publication).await? {
            if slot == definition.slot {
                continue;
            }
            let found = format!("the publication {publication} would include Brew's tables");
            if is_subscription {
                let fix = "give the subscription a publication that lists its tables; if it already has one, grant \
                    this login pg_read_all_stats so that Brew can see that";
                let what = format!("{found}, which would stop the subscription {slot}");
                return Err(Error::NotReadyForCdc { what, fix: fix.to_owned() });
            }
            warnings
                .push(format!("{found}; make sure that the reader of the slot {slot} does not stop at them"));
        }
    }
    Ok(warnings)
}

pub(crate) async fn readers(
    client: &Client,
    publication: &str,
    connector_publication: &str,
) -> Result<Vec<Reader>, Error> {
    let mut all = Vec::new();
    for row in client
        .query_typed(READERS, &[(&publication, Type::TEXT), (&connector_publication, Type::TEXT)])
        .await?
    {
        all.push(Reader { slot: row.try_get("slot")?, is_subscription: row.try_get("is_subscription")? });
    }
    Ok(all)
}

fn refuse_first(obstacles: &[Row]) -> Result<(), Error> {
    let Some(row) = obstacles.first() else { return Ok(()) };
    Err(Error::NotReadyForCdc { what: row.try_get("what")?, fix: row.try_get("fix")? })
}
