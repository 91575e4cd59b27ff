//! Finds the outboxes of a database that no source names. Such a neighbour often means that a URL has the wrong schema.

use database::urls::is_same_database;
use outbox::shared::{Schemas, matching_schemas};
use secrecy::ExposeSecret;
use tokio_postgres::Client;

use crate::settings::{Settings, SourceSettings};

/// The schemas that hold this session's own outbox, also if it is damaged or half adopted.
const OWN_SCHEMAS: &str = "
    select array(select nspname::text from pg_namespace
                  where oid = (select pronamespace from pg_proc where oid = to_regproc('outbox_set_source'))
                     or oid = (select relnamespace from pg_class where oid = to_regclass('outbox_shard'))
                     or nspname = 'brew_adopt')";

pub(crate) fn shares_database(one: &SourceSettings, other: &SourceSettings) -> bool {
    is_same_database(one.url.expose_secret(), other.url.expose_secret())
}

/// Lists the schemas of the neighbours of `source`, to which `client` is connected.
pub(crate) async fn schemas(
    client: &Client,
    settings: &Settings,
    source: &SourceSettings,
) -> Result<Vec<String>, outbox::Error> {
    let mut named: Vec<String> = client.query_typed_one(OWN_SCHEMAS, &[]).await?.try_get(0)?;
    for other in settings.sources.values().filter(|other| shares_database(source, other)) {
        match other.schema() {
            Some(pattern) if other.is_pattern() => {
                named.extend(matching_schemas(client, &pattern, Schemas::WithOutbox).await?);
            }
            Some(schema) => named.push(schema),
            None if std::ptr::eq(other, source) => {}
            None => named.push("public".to_owned()),
        }
    }

    let mut all = matching_schemas(client, "*", Schemas::WithOutbox).await?;
    all.retain(|schema| !named.contains(schema));
    Ok(all)
}
