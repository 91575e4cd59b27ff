//! The check that logical replication of the database survives the outbox's daily partitions.

use outbox::Error;
use tokio_postgres::Client;

use super::report::Report;
use crate::connector::{Source, prerequisites::readers};

/// Lists the publications that send the outbox's rows under the names of its partitions.
const PUBLICATIONS: &str = "
    select quote_ident(pubname) as name, pubname::text
      from pg_publication
     where case when pubviaroot or pubname = 'brew_outbox' then false
                when puballtables then true
                else 'outbox_default'::regclass in (select relid from pg_get_publication_tables(pubname)) end";

pub(super) async fn check(
    client: &Client,
    source: Option<&Source>,
    report: &mut Report,
) -> Result<(), Error> {
    // Debezium and Brew cope with new partitions, so their publication matters only if a subscription reads it too.
    let definition = source.map(|source| source.connector.definition());
    let of_connector =
        definition.as_ref().map_or("dbz_publication", |definition| definition.publication.as_str());

    for row in client.query_typed(PUBLICATIONS, &[]).await? {
        let name: &str = row.try_get("name")?;
        let found = format!(
            "the publication {name} names the outbox's partitions, so a subscription stops at the next new partition"
        );
        // Changing the option of a running subscription's publication would make the subscriber skip rows.
        let fix = "set upkeep.enabled = false until the replication ends, or start it again with a publication that \
            has publish_via_partition_root = true";

        let publication: &str = row.try_get("pubname")?;
        if readers(client, publication, of_connector).await?.iter().any(|reader| reader.is_subscription) {
            report.problem(found, fix);
        } else if publication != of_connector {
            report.warning(found, fix);
        }
    }
    Ok(())
}
