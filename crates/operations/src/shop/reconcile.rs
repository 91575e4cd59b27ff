//! Reports the result of the services' restore checks, and compares the databases with each other. In a restore check,
//! a service compares its database with Kafka, to find events that were lost in a database restore.

use std::{
    pin::pin,
    time::{Duration, SystemTime},
};

use database::Decider;
use futures::TryStreamExt;
use serde::Serialize;
use tokio_postgres::{Client, Row};

use crate::{
    Result,
    error::Context,
    shop::{self, GATEWAY, INVENTORY, ORDERS, PAYMENTS, Servers},
};

/// The state of one database after a restore.
#[derive(Serialize)]
pub struct Report {
    /// The database's name.
    pub database: &'static str,
    /// The events that were recovered from Kafka since an operator last acknowledged a report.
    recovered: Vec<Item>,
    /// Losses that the restore check could not repair.
    unrecoverable: Vec<Item>,
    /// Orders that are missing from this database although another database refers to them.
    pub missing: Vec<Item>,
}

/// One line of a [`Report`].
#[derive(Serialize)]
pub struct Item {
    /// The recovered, lost or missing item, usually an order id.
    pub subject: String,
    /// The details for the operator.
    pub detail: String,
}

/// Another database that refers to orders. `query` lists those orders. The database being checked must contain them
/// too.
struct Peer {
    database: &'static str,
    query: &'static str,
}

const PROVIDER: Peer = Peer {
    database: GATEWAY,
    query: "select reference as order_id, format('%s, %s minor units of %s', status, amount_minor, currency) as detail
              from authorizations",
};

/// A service's database, and the other databases to compare it with.
struct Target {
    database: &'static str,
    /// A query that takes order ids ($1) and their details ($2). It returns the orders that are missing from
    /// `database`.
    lacks: &'static str,
    peers: &'static [Peer],
}

const TARGETS: [Target; 3] = [
    Target {
        database: ORDERS,
        lacks: "select * from unnest($1::text[], $2::text[]) as known(name, detail)
                 where not exists (select from orders where id = substring(name from '^order-([0-9]{1,18})$')::bigint)",
        peers: &[
            Peer { database: INVENTORY, query: "select order_id, status as detail from reservations" },
            Peer { database: PAYMENTS, query: "select order_id, status as detail from payments" },
            PROVIDER,
        ],
    },
    Target {
        database: INVENTORY,
        lacks: "select * from unnest($1::text[], $2::text[]) as known(name, detail)
                 where not exists (select from reservations where order_id = name)",
        peers: &[Peer {
            database: ORDERS,
            query: "select 'order-' || id as order_id, stock as detail from orders where stock <> 'none'",
        }],
    },
    Target {
        database: PAYMENTS,
        lacks: "select * from unnest($1::text[], $2::text[]) as known(name, detail)
                 where not exists (select from payments where order_id = name)",
        peers: &[
            Peer {
                database: ORDERS,
                query: "select 'order-' || id as order_id, payment as detail from orders where payment <> 'none'",
            },
            PROVIDER,
        ],
    },
];

const RECOVERED: &str = "
    select aggregate_id as subject, string_agg(event_type, ', ' order by outbox_id) as detail
      from recovered_events
     where recovered_at > (select coalesce(max(at), '-infinity') from outbox_decisions where action = 'reconcile')
     group by aggregate_id
     order by min(outbox_id)";

const FINDINGS: &str = "
    select subject, finding as detail from restore_findings where acknowledged_at is null order by found_at, subject";

const ACKNOWLEDGE: &str = "
    with acknowledged as (
        update restore_findings set acknowledged_at = now() where acknowledged_at is null and subject = any ($1))
    insert into outbox_decisions (action, by_whom, why, detail) values ('reconcile', $2, $3, $4)";

/// Returns whether payment-gateway's database is available, so that its payments can be included in the comparison.
pub async fn has_provider(servers: &Servers) -> Result<bool> {
    Ok(servers.overrides.contains_key(GATEWAY)
        || shop::existing_databases(&servers.postgres).await?.iter().any(|name| name == GATEWAY))
}

/// Builds a report for each service's database. If `since` is set, each service first compares its database with the
/// Kafka records from that time on.
pub async fn reports(servers: &Servers, since: Option<SystemTime>, wait: Duration) -> Result<Vec<Report>> {
    let (has_provider, mut reports) = (has_provider(servers).await?, Vec::new());
    for target in &TARGETS {
        let client = servers.open_current(target.database).await?;
        await_check(&client, since, wait).await.context(format!("database {}", target.database))?;
        let mut missing = Vec::new();
        for peer in target.peers.iter().filter(|one| has_provider || one.database != GATEWAY) {
            missing.extend(find_missing(servers, peer, &client, target).await?);
        }
        let (recovered, unrecoverable) = (items(&client, RECOVERED).await?, items(&client, FINDINGS).await?);
        reports.push(Report { database: target.database, recovered, unrecoverable, missing });
    }
    Ok(reports)
}

/// Waits for the service's restore check. If `since` is set, also requests and awaits a second check, which reads Kafka
/// from that time on.
async fn await_check(client: &Client, since: Option<SystemTime>, wait: Duration) -> Result<()> {
    shop::await_restore_check(client, wait).await?;
    if let Some(since) = since {
        let restart = "update restore_check set incarnation = null, checkpoint = null, read_since = $1";
        client.execute(restart, &[&since]).await?;
        shop::await_restore_check(client, wait).await?;
    }
    Ok(())
}

async fn items(client: &Client, sql: &str) -> Result<Vec<Item>> {
    let rows = client.query(sql, &[]).await?;
    let item = |row: &Row| Ok(Item { subject: row.try_get("subject")?, detail: row.try_get("detail")? });
    rows.iter().map(item).collect()
}

/// Returns the orders that appear in `peer` but are missing from `target`. An order in progress is never reported as
/// missing: `target` stores an order before `peer` learns of it, and this function reads `peer` first.
async fn find_missing(servers: &Servers, peer: &Peer, client: &Client, target: &Target) -> Result<Vec<Item>> {
    let other = servers.open(peer.database).await?;
    let mut chunks = pin!(other.query_raw(peer.query, [0; 0]).await?.try_chunks(10_000));
    let mut missing = Vec::new();
    while let Some(rows) = chunks.try_next().await.map_err(|failed| failed.1)? {
        let column = |name: &str| rows.iter().map(|row| row.try_get(name)).collect::<Result<Vec<&str>, _>>();
        for row in client.query(target.lacks, &[&column("order_id")?, &column("detail")?]).await? {
            let detail = format!("{} has it as {}", peer.database, row.try_get::<_, &str>("detail")?);
            missing.push(Item { subject: row.try_get("name")?, detail });
        }
    }
    Ok(missing)
}

impl Report {
    /// Returns the report's `recovered`, `unrecoverable` and `missing` lists, each with its name.
    pub fn sections(&self) -> [(&str, &[Item]); 3] {
        [("recovered", &self.recovered), ("unrecoverable", &self.unrecoverable), ("missing", &self.missing)]
    }

    /// Returns the counts as one line, such as `2 recovered, 0 unrecoverable, 1 missing`.
    pub fn summary(&self) -> String {
        self.sections().map(|(name, items)| format!("{} {name}", items.len())).join(", ")
    }

    /// Records in the audit trail that an operator has seen this report.
    pub async fn acknowledge(&self, servers: &Servers, decider: Decider<'_>) -> Result<()> {
        let subjects: Vec<&str> = self.unrecoverable.iter().map(|item| item.subject.as_str()).collect();
        let client = servers.open(self.database).await?;
        client.execute(ACKNOWLEDGE, &[&subjects, &decider.who, &decider.why, &self.summary()]).await?;
        Ok(())
    }
}
