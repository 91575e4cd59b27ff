//! The checks that `doctor` runs on a source in connector mode.

use std::collections::BTreeSet;

use outbox::{
    Error, SessionOptions,
    internal::{
        connector::{check_spill_grant, status},
        own_schema,
    },
};
use tokio_postgres::Client;

use super::report::Report;
use crate::connector::Source;

/// Whether the schema `$1` has an outbox, and whether this login could install one there.
const INSTALLATION: &str = "
    select exists (select from pg_proc where proname = 'outbox_set_source' and pronamespace = home) as exists,
           coalesce(has_schema_privilege(home, 'create'), has_database_privilege(current_database(), 'create'))
               as can_create
      from to_regnamespace(quote_ident($1)) home";

/// Returns whether the outbox needs the other checks. It does not if the publisher's first start will install it.
pub(super) async fn check(
    client: &mut Client,
    session: &SessionOptions,
    source: Option<&Source>,
    topics: &mut BTreeSet<String>,
    report: &mut Report,
) -> Result<bool, Error> {
    check_stream(client, report).await?;
    let Some(source) = source else { return Ok(true) };
    let inspect = async {
        outbox::Changes::check_connection(session).await?;
        check_spill_grant(client).await?;
        source.inspect(client).await
    };
    let found = match inspect.await {
        Err(Error::NotReadyForCdc { what, fix }) => {
            report.problem(what, fix);
            return Ok(false);
        }
        found => found?,
    };
    topics.extend(found.topics());
    found.warnings.iter().for_each(|warning| report.warning(warning, "see docs/outbox/replace-debezium.md"));
    found.problems.iter().for_each(|problem| report.problem(problem, "correct the connector's file"));
    if !found.is_taken_over {
        report.warning("Brew has not taken over the slot", "stop the connector, and start outbox-publisher");
    }
    // The catalogs also show an outbox that this login may not use.
    let schema = own_schema(client, &session.url).await?;
    let installation = client.query_one(INSTALLATION, &[&schema]).await?;
    Ok(installation.try_get("exists")? || !installation.try_get::<_, bool>("can_create")?)
}

async fn check_stream(client: &Client, report: &mut Report) -> Result<(), Error> {
    let Some(stream) = status(client).await? else { return Ok(()) };
    let found = format!(
        "the slot {} is {:.0} s behind, and retains {} MB of WAL",
        stream.slot,
        stream.lag_seconds,
        stream.retained_wal_bytes / 1_000_000
    );
    let fix = "start outbox-publisher with the connector's file, or read its /readyz and log";
    match stream.problem.as_ref().zip(stream.fix.as_ref()) {
        Some((problem, fix)) => report.problem(problem, fix),
        None if stream.is_late() => report.problem(found, fix),
        None if !stream.is_active => report.warning(format_args!("{found}; no publisher reads it"), fix),
        None => report.ok(found),
    }
    Ok(())
}
