//! Reports another outbox in a source's database if it has pending rows and no publisher.

use database::ConnectionString;
use outbox::{
    Error, SessionOptions,
    connection::{connect_as, within},
    replicas::observe_replicas,
};
use tokio_postgres::types::Type;

use super::{connections::APPLICATION, flow::LATE_SECONDS, report::Report};
use crate::{
    neighbours,
    settings::{Settings, SourceSettings},
};

/// Each neighbour costs a connection, and one tenant can have thousands of neighbours.
const MAX_NEIGHBOURS: usize = 20;
const UNCHECKED_FIX: &str = "as their owner, run `brewctl outbox status` with ?schema=* in the URL";

/// Lists each schema in $1 whose outbox has held rows. It reads only the sizes of tables, which need no privileges.
/// The catalog does not tell which publication a slot reads.
const USED_OUTBOXES: &str = "
    select nspname::text as schema, pg_relation_size(replicas.oid) = 0 as lacks_publisher,
           exists (select from pg_publication_rel, pg_replication_slots
                    where prrelid = outbox.oid and active and database = current_database()) as may_be_streamed
      from pg_namespace n
      join pg_class outbox on outbox.relnamespace = n.oid and outbox.relname = 'outbox'
      join pg_class replicas on replicas.relnamespace = n.oid and replicas.relname = 'outbox_replicas'
     where nspname = any ($1)
       and exists (select from pg_inherits where inhparent = outbox.oid and pg_relation_size(inhrelid) > 0)
     order by may_be_streamed, lacks_publisher desc, schema";

/// Checks each database once.
pub(super) async fn check(settings: &Settings, report: &mut Report) {
    let mut checked: Vec<&SourceSettings> = Vec::new();
    for (name, source) in &settings.sources {
        if checked.iter().any(|other| neighbours::shares_database(source, other)) {
            continue;
        }
        checked.push(source);

        report.subject = settings.subject(name);
        let limit = settings.direct_session(source).keepalive;
        if let Err(error) = within(limit, check_database(settings, source, report)).await {
            let found = format!("cannot check the database's other outboxes: {}", telemetry::chain(&error));
            report.warning(found, UNCHECKED_FIX);
        }
    }
}

async fn check_database(
    settings: &Settings,
    source: &SourceSettings,
    report: &mut Report,
) -> Result<(), Error> {
    let session = settings.direct_session(source);
    let client = connect_as(&session, APPLICATION).await?;
    let schemas = neighbours::schemas(&client, settings, source).await?;
    let used = client.query_typed(USED_OUTBOXES, &[(&schemas, Type::TEXT_ARRAY)]).await?;

    let mut unchecked = used.len().saturating_sub(MAX_NEIGHBOURS);
    for row in used.iter().take(MAX_NEIGHBOURS) {
        let schema: &str = row.try_get("schema")?;
        let lacks_publisher: bool = row.try_get("lacks_publisher")?;
        let may_be_streamed: bool = row.try_get("may_be_streamed")?;
        match is_abandoned(&session, schema).await.or(lacks_publisher.then_some(true)) {
            // Debezium neither registers nor marks rows.
            Some(true) if may_be_streamed => report.warning(
                format_args!("another outbox, in the schema {schema}, has rows and no publisher of Brew's"),
                "unless Debezium streams that outbox, start its publisher",
            ),
            Some(true) => report.problem(
                format_args!("another outbox, in the schema {schema}, has rows and no publisher"),
                format_args!(
                    "if your application writes only there, set ?schema={schema} in the publisher's URL; otherwise \
                     start that outbox's own publisher"
                ),
            ),
            Some(false) => {}
            None => unchecked += 1,
        }
    }

    if unchecked > 0 {
        report.warning(
            format_args!("cannot check {unchecked} of the database's other outboxes"),
            UNCHECKED_FIX,
        );
    }
    Ok(())
}

/// Returns `None` if this login cannot read the outbox in `schema`.
async fn is_abandoned(own: &SessionOptions, schema: &str) -> Option<bool> {
    let url = ConnectionString::with_schema(&own.url, schema).ok()?;
    let mut client = connect_as(&SessionOptions { url, ..own.clone() }, APPLICATION).await.ok()?;

    let replicas = observe_replicas(&client).await.ok()??;
    Some(
        replicas.is_empty()
            && outbox::admin::gauges(&mut client).await.ok()?.oldest_pending_age_s > LATE_SECONDS,
    )
}
