//! Keeps the names of a database's outboxes distinct. Records carry the name in their `outbox-source` header.

use tokio_postgres::Client;

const MAX_LENGTH: usize = 63;

/// Reads the defaults of the `source` columns directly, because `outbox_source_name()` needs privileges in each schema.
const OUTBOXES: &str = "
    select relnamespace::regnamespace::text as schema, c.oid, split_part(pg_get_expr(adbin, 0), '''', 2) as name
      from pg_class c
      join pg_attribute on attrelid = c.oid and attname = 'source'
      join pg_attrdef on adrelid = c.oid and adnum = attnum
     where relname = 'outbox' and relkind = 'p' and relnamespace::regnamespace::text <> 'brew_adopt'
     order by c.oid";

pub(crate) struct NamedOutbox {
    /// The quoted name of the outbox's schema.
    pub(crate) schema: String,
    /// The OID of the table `outbox`.
    pub(crate) oid: u32,
    pub(crate) name: String,
}

/// Lists the outboxes of the whole database, starting with the oldest.
pub(crate) async fn outboxes(client: &Client) -> Result<Vec<NamedOutbox>, outbox::Error> {
    let mut all = Vec::new();
    for row in client.query_typed(OUTBOXES, &[]).await? {
        all.push(NamedOutbox {
            schema: row.try_get("schema")?,
            oid: row.try_get("oid")?,
            name: row.try_get("name")?,
        });
    }
    Ok(all)
}

/// Derives an outbox's name from `text`, such as the name of its source.
pub(crate) fn derive(text: &str) -> String {
    let valid = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    text.chars().take(MAX_LENGTH).map(valid).collect()
}

/// Returns `wanted` if none of `others` has that name. Otherwise appends the lowest number that makes it distinct.
pub(crate) fn unused(wanted: &str, others: &[NamedOutbox]) -> String {
    let numbered = (2..).map(|number: usize| {
        let suffix = format!("-{number}");
        wanted.chars().take(MAX_LENGTH - suffix.len()).chain(suffix.chars()).collect()
    });
    let mut candidates = std::iter::once(wanted.to_owned()).chain(numbered);
    candidates.find(|name| others.iter().all(|other| other.name != *name)).unwrap_or_default()
}

pub(crate) async fn has_outbox(client: &Client) -> Result<bool, outbox::Error> {
    Ok(client.query_typed_one("select to_regclass('outbox_default') is not null", &[]).await?.try_get(0)?)
}

/// Returns the name that the outbox of the source `source` gets if it is new. A name that was `given` is changed only
/// for a tenant, because all tenants of a pattern get the same `--name`.
pub(crate) async fn new_outbox_name(
    client: &Client,
    source: &str,
    given: Option<&str>,
) -> Result<String, outbox::Error> {
    let wanted = given.map_or_else(|| derive(source), str::to_owned);
    let is_tenant = source.contains('/');
    if given.is_some() && !is_tenant || has_outbox(client).await? {
        return Ok(wanted);
    }
    Ok(unused(&wanted, &outboxes(client).await?))
}
