//! The check that logical replication of the database survives the outbox's daily partitions.

use outbox::Error;
use tokio_postgres::Client;

use super::report::Report;

/// Lists the publications that send the outbox's rows under the names of its partitions. Postgres does not record who
/// reads a publication, and CDC tools cope with new partitions. A subscription is recognised by its defaults: both its
/// slot and its `application_name` have its name.
const PUBLICATIONS: &str = "
    select quote_ident(pubname) as name,
           exists (select from pg_replication_slots join pg_stat_activity on pid = active_pid
                    where database = current_database() and application_name = slot_name) as has_subscriber
      from pg_publication
     where case when pubviaroot or pubname = 'brew_outbox' then false
                when puballtables then true
                else 'outbox_default'::regclass in (select relid from pg_get_publication_tables(pubname)) end";

pub(super) async fn check(client: &Client, report: &mut Report) -> Result<(), Error> {
    for row in client.query_typed(PUBLICATIONS, &[]).await? {
        let name: &str = row.try_get("name")?;
        let found = format!(
            "the publication {name} names the outbox's partitions, so a subscription stops at the next new partition"
        );
        // Changing the option of a running subscription's publication would make the subscriber skip rows.
        let fix = "set upkeep.enabled = false until the replication ends, or start it again with a publication that \
            has publish_via_partition_root = true";
        match row.try_get("has_subscriber")? {
            true => report.problem(found, fix),
            false => report.warning(found, fix),
        }
    }
    Ok(())
}
