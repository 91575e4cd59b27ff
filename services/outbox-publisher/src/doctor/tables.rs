//! The checks that `doctor` runs on an outbox's tables, and on the database login's access to those tables.

use outbox::{
    Error,
    drift::{Drift, MIGRATE, Part, drift},
    install::{missing_grants, table_names},
    shared::outbox_outside_search_path,
    shell_word,
};
use tokio_postgres::{Client, types::Type};

use super::{query::texts, report::Report};

/// What `doctor` adds if the outbox's rows may be gone.
const POSSIBLE_LOSS: &str = "events that were pending in an emptied or dropped outbox cannot be recovered";

/// Lists the outbox's tables on which row-level security applies to the current role. The `fix` column has a statement
/// that exempts the role.
const ROW_SECURITY: &str = "
    select oid::regclass::text as name,
           case when pg_has_role(relowner, 'usage')
                then format('alter table %s no force row level security;', oid::regclass)
                else format('alter role %I bypassrls;', current_user) end as fix
      from pg_class
     where oid = any (array(select to_regclass(name) from unnest($1) name
                             union select inhrelid from pg_inherits where inhparent = to_regclass('outbox')))
       and row_security_active(oid)
     order by relname";

/// Checks the schema and the privileges. Returns `true` if the outbox is complete enough for the other checks. `schema`
/// is the schema in the URL.
pub(super) async fn are_usable(
    client: &Client,
    schema: Option<&str>,
    report: &mut Report,
) -> Result<bool, Error> {
    if outbox::install::is_inbox_only(client).await? {
        drift(client).await?.iter().for_each(|drift| report.drift(drift));
        let fix =
            format!("a database that only consumes needs no publisher; to add an outbox, run {MIGRATE}");
        report.problem("there is an inbox, but no outbox in the search path", fix);
        return Ok(false);
    }
    if outbox::install::has_foreign_table(client).await? {
        report.problem("Brew did not create the table outbox", format_args!("{MIGRATE} --adopt"));
        return Ok(false);
    }
    if !sees_every_row(client, report).await? {
        return Ok(false);
    }
    let drift = drift(client).await?;
    let has_table =
        !texts(client, "select 'outbox' where to_regclass('outbox') is not null").await?.is_empty();
    if !has_table && drift.is_empty() {
        report_no_outbox(client, schema, report).await?;
        return Ok(false);
    }
    if !report_drift(&drift, report) || !has_table || !has_grants(client, report).await? {
        return Ok(false);
    }
    if let Err(error) = outbox::install::check_fixed_rows(client).await {
        report.problem(format_args!("{}; {POSSIBLE_LOSS}", telemetry::chain(&error)), MIGRATE);
        return Ok(false);
    }
    if let [first, ..] =
        outbox::install::missing_migrations(client, &outbox::migrations("any")).await?.as_slice()
    {
        report.problem(
            format_args!("migration {first} is missing, or this login cannot read the history"),
            MIGRATE,
        );
        return Ok(false);
    }
    if drift.is_empty() {
        let login = texts(client, "select session_user::text").await?.concat();
        report.ok(format_args!(
            "the schema is up to date, and the login {login} has the privileges to publish"
        ));
    }
    Ok(true)
}

/// Reports `drift`, with the missing objects of a part in one line. Returns `false` if further checks of the outbox
/// could fail because of it.
fn report_drift(drift: &[Drift], report: &mut Report) -> bool {
    let is_missing = |drift: &Drift| drift.is_missing() && !drift.is_harmless;
    for group in drift.chunk_by(|one, next| is_missing(one) && is_missing(next) && one.fix == next.fix) {
        let first = &group[0];
        if !is_missing(first) {
            report.drift(first);
            continue;
        }
        let objects: Vec<&str> = group.iter().map(|drift| drift.object.as_str()).collect();
        let loss = if objects.contains(&"table outbox") {
            format!("; {POSSIBLE_LOSS}")
        } else if objects.contains(&"table outbox_timers") {
            "; waiting timers cannot be recovered".to_owned()
        } else if objects.contains(&"table processed_outbox_ids") {
            "; the ids of processed events cannot be recovered, so a redelivered event is applied again"
                .to_owned()
        } else {
            String::new()
        };
        report.problem(format_args!("these are missing: {}{loss}", objects.join(", ")), &first.fix);
    }
    drift.iter().all(|drift| drift.is_harmless || drift.part != Part::Outbox)
}

pub(super) async fn has_grants(client: &Client, report: &mut Report) -> Result<bool, Error> {
    let grants = missing_grants(client).await?;
    if !grants.is_empty() {
        report.problem("this login lacks privileges", grants.join(" "));
    }
    Ok(grants.is_empty())
}

pub(super) async fn sees_every_row(client: &Client, report: &mut Report) -> Result<bool, Error> {
    let mut tables: Vec<String> = Vec::new();
    let mut fixes: Vec<String> = Vec::new();
    let names = [table_names(), vec!["outbox_migrations".to_owned()]].concat();
    for row in client.query_typed(ROW_SECURITY, &[(&names, Type::TEXT_ARRAY)]).await? {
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

/// Reports a search path that has no outbox. Postgres skips a schema on which the login lacks `USAGE`. If another
/// schema has an outbox, the fix names that schema, because running `migrate` would install a second outbox.
async fn report_no_outbox(client: &Client, schema: Option<&str>, report: &mut Report) -> Result<(), Error> {
    let elsewhere = outbox_outside_search_path(client).await?;
    let is_denied = "
        select current_user::text from pg_namespace where nspname = $1 and not has_schema_privilege(oid, 'usage')";
    let wanted = schema.or(elsewhere.as_deref());
    if let (Some(schema), Some(row)) =
        (wanted, client.query_typed(is_denied, &[(&wanted, Type::TEXT)]).await?.pop())
    {
        let fix =
            format!("as the outbox's owner, run: {MIGRATE} --publisher-role {}", shell_word(row.try_get(0)?));
        report.problem(format_args!("this login lacks USAGE on the schema {schema}"), fix);
        return Ok(());
    }
    let fix = match elsewhere {
        Some(schema) => format!("put ?schema={schema} in the URL, or for another outbox, run {MIGRATE}"),
        None => MIGRATE.to_owned(),
    };
    report.problem("there is no outbox in the search path", fix);
    Ok(())
}
