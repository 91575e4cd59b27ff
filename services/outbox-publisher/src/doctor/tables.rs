//! The checks that `doctor` runs on an outbox's tables, and on the database login's access to those tables.

use outbox::{Error, shared::outbox_outside_search_path};
use tokio_postgres::Client;

use super::{query::texts, report::Report};

const MIGRATE: &str = "outbox-publisher migrate";

/// Returns a `GRANT` statement for each privilege that publishing needs and the current role lacks.
const MISSING_GRANTS: &str = "
    select format('grant %s on %s to %I;', privilege, string_agg(c.oid::regclass::text, ', '), current_user)
      from pg_class c, unnest('{select, insert, update, delete}'::text[]) privilege
     where relnamespace = (select relnamespace from pg_class where oid = 'outbox'::regclass)
       and (relname ~ '^outbox(_(shard|bound|recalled|blocked|replicas|control|decisions|lane|stream))?$'
            or privilege = 'select' and relname ~ '^outbox_(id_seq|migrations|default|[0-9]{8})$')
       and not has_table_privilege(c.oid, privilege)
     group by privilege
     union all
    select format('grant execute on function %s to %I;', oid::regprocedure, current_user)
      from pg_proc
     where oid in (to_regproc('outbox_source_name'), to_regproc('outbox_check_size'))
       and not has_function_privilege(oid, 'execute')";

/// Lists the outbox's tables on which row-level security applies to the current role. The `fix` column has a statement
/// that exempts the role.
const ROW_SECURITY: &str = "
    select oid::regclass::text as name,
           case when pg_has_role(relowner, 'usage')
                then format('alter table %s no force row level security;', oid::regclass)
                else format('alter role %I bypassrls;', current_user) end as fix
      from pg_class
     where relnamespace = (select relnamespace from pg_class where oid = to_regclass('outbox'))
       and relname ~ ('^outbox(_(shard|bound|recalled|blocked|replicas|control|decisions|lane|stream|prunes'
                      || '|migrations|default|[0-9]{8}))?$')
       and row_security_active(oid)
     order by relname";

const MISSING_COLUMNS: &str = "
    select unnest('{id, aggregate_id, topic, payload, created_at, published_at, event_id, event_type, source, headers,
                    shard, attempts, last_error, parked_at, discarded_at, held}'::text[])
     where to_regclass('outbox') is not null
    except select attname from pg_attribute where attrelid = to_regclass('outbox')";

/// Checks the schema and the privileges, and reports the first problem. Returns `true` if there is no problem.
pub(super) async fn are_usable(client: &Client, report: &mut Report) -> Result<bool, Error> {
    if outbox::is_inbox_only(client).await? {
        let fix =
            format!("a database that only consumes needs no publisher; to add an outbox, run {MIGRATE}");
        report.problem("there is an inbox, but no outbox in the search path", fix);
    } else if outbox::has_foreign_table(client).await? {
        report.problem("Brew did not create the table outbox", format_args!("{MIGRATE} --adopt"));
    } else if !sees_every_row(client, report).await? {
        return Ok(false);
    } else if let columns @ [_, ..] = texts(client, MISSING_COLUMNS).await?.as_slice() {
        let fix = format!(
            "restore the table from a backup, or drop it with its events and run {MIGRATE} --name NAME"
        );
        report.problem(format_args!("the table outbox lacks the columns {}", columns.join(", ")), fix);
    } else if let missing @ [first, ..] = outbox::missing_objects(client).await?.as_slice() {
        match first.as_str() {
            "table outbox" => {
                report.problem("there is no outbox in the search path", no_outbox_fix(client).await?)
            }
            _ => report.problem(format_args!("these are missing: {}", missing.join(", ")), MIGRATE),
        }
    } else if !has_grants(client, report).await? {
        return Ok(false);
    } else if let Err(error) = outbox::check_fixed_rows(client).await {
        report.problem(telemetry::chain(&error), MIGRATE);
    } else if let [first, ..] =
        outbox::missing_migrations(client, &outbox::migrations("any")).await?.as_slice()
    {
        let found = format!("migration {first} is missing, or this login cannot read the history");
        report.problem(found, MIGRATE);
    } else {
        report.ok("the schema is up to date, and this login has the privileges to publish");
        return Ok(true);
    }
    Ok(false)
}

pub(super) async fn has_grants(client: &Client, report: &mut Report) -> Result<bool, Error> {
    let grants = texts(client, MISSING_GRANTS).await?;
    if !grants.is_empty() {
        report.problem("this login lacks privileges", grants.join(" "));
    }
    Ok(grants.is_empty())
}

pub(super) async fn sees_every_row(client: &Client, report: &mut Report) -> Result<bool, Error> {
    let (mut tables, mut fixes): (Vec<String>, Vec<String>) = Default::default();
    for row in client.query_typed(ROW_SECURITY, &[]).await? {
        tables.push(row.try_get("name")?);
        fixes.push(row.try_get("fix")?);
    }
    if !tables.is_empty() {
        fixes.dedup();
        let found = format!("row-level security can hide rows of {} from this login", tables.join(", "));
        report.problem(found, fixes.join(" "));
    }
    Ok(tables.is_empty())
}

/// Returns the fix for a search path that has no outbox. If another schema has an outbox, the fix names that schema,
/// because running `migrate` would install a second outbox.
async fn no_outbox_fix(client: &Client) -> Result<String, Error> {
    Ok(match outbox_outside_search_path(client).await? {
        Some(schema) => format!("put ?schema={schema} in the URL, or for another outbox, run {MIGRATE}"),
        None => MIGRATE.to_owned(),
    })
}
