//! `brew reconcile`: reports the result of the services' restore checks, and compares the databases with each other.

use std::{
    pin::pin,
    process::ExitCode,
    time::{Duration, SystemTime},
};

use anyhow::Context;
use futures::TryStreamExt;
use serde::Serialize;
use tokio_postgres::Client;

use crate::{
    because::Because,
    lab::{self, GATEWAY, INVENTORY, ORDERS, PAYMENTS},
    local::{Profile, State},
    moment,
    output::{line, note},
};

#[derive(clap::Args)]
#[command(after_help = "Exits with 1 if a database still lacks something that another one has.")]
pub(crate) struct Args {
    #[command(flatten)]
    profile: Profile,
    /// First make the services compare their databases with Kafka from this time: 2026-03-01T12:00:00Z, or an age such
    /// as 2h. They stop consuming meanwhile.
    #[arg(long, value_parser = moment::parse, conflicts_with = "dry_run")]
    since: Option<SystemTime>,
    /// How long to wait for the services to finish their restore checks.
    #[arg(long, default_value = "60s", value_parser = humantime::parse_duration)]
    wait: Duration,
    /// List the findings without acknowledging them.
    #[arg(long)]
    dry_run: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    because: Because,
}

#[derive(Serialize)]
struct Report {
    database: &'static str,
    /// Events that were restored from Kafka since the last acknowledgement.
    recovered: Vec<Item>,
    /// What the restore check could not recover.
    unrecoverable: Vec<Item>,
    /// What another database has and this one lacks.
    missing: Vec<Item>,
}

#[derive(Serialize)]
struct Item {
    subject: String,
    detail: String,
}

/// A database, and a query for the orders that it knows another database must have.
struct Witness {
    database: &'static str,
    query: &'static str,
}

const PROVIDER: Witness = Witness {
    database: GATEWAY,
    query: "select reference, format('%s, %s minor units of %s', status, amount_minor, currency) from authorizations",
};

/// A service's database, with the witnesses of what it must contain.
struct Target {
    database: &'static str,
    /// Returns those of the order ids $1, with their details $2, that the database lacks.
    lacks: &'static str,
    witnesses: &'static [Witness],
}

const TARGETS: [Target; 3] = [
    Target {
        database: ORDERS,
        lacks: "select * from unnest($1::text[], $2::text[]) as known(name, detail)
                 where not exists (select from orders where id = substring(name from '^order-([0-9]{1,18})$')::bigint)",
        witnesses: &[
            Witness { database: INVENTORY, query: "select order_id, status from reservations" },
            Witness { database: PAYMENTS, query: "select order_id, status from payments" },
            PROVIDER,
        ],
    },
    Target {
        database: INVENTORY,
        lacks: "select * from unnest($1::text[], $2::text[]) as known(name, detail)
                 where not exists (select from reservations where order_id = name)",
        witnesses: &[Witness {
            database: ORDERS,
            query: "select 'order-' || id, stock from orders where stock <> 'none'",
        }],
    },
    Target {
        database: PAYMENTS,
        lacks: "select * from unnest($1::text[], $2::text[]) as known(name, detail)
                 where not exists (select from payments where order_id = name)",
        witnesses: &[
            Witness { database: ORDERS, query: "select 'order-' || id, payment from orders where payment <> 'none'" },
            PROVIDER,
        ],
    },
];

const RECOVERED: &str = "
    select aggregate_id, string_agg(event_type, ', ' order by outbox_id)
      from recovered_events
     where recovered_at > (select coalesce(max(at), '-infinity') from outbox_decisions where action = 'reconcile')
     group by aggregate_id
     order by min(outbox_id)";

const FINDINGS: &str =
    "select subject, finding from restore_findings where acknowledged_at is null order by found_at, subject";

const ACKNOWLEDGE: &str = "
    with acknowledged as (
        update restore_findings set acknowledged_at = now() where acknowledged_at is null and subject = any ($1))
    insert into outbox_decisions (action, by_whom, why, detail) values ('reconcile', $2, $3, $4)";

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    if !args.dry_run {
        args.because.must_be_told()?;
    }
    let state = State::running(&args.profile)?;
    let present = lab::databases(state.postgres_url()?).await?;
    if !present.iter().any(|name| name == GATEWAY) {
        note(
            "the sandbox provider's database is not on this server; compare your provider's records yourself",
        );
    }
    let (mut reports, mut clients) = (Vec::new(), Vec::new());
    for target in &TARGETS {
        let client = lab::open(&state, target.database).await?;
        await_check(&client, &args).await.with_context(|| format!("database {}", target.database))?;
        let mut missing = Vec::new();
        for witness in target.witnesses.iter().filter(|one| present.iter().any(|name| name == one.database)) {
            missing.extend(find_missing(&state, witness, &client, target).await?);
        }
        let (recovered, unrecoverable) = (items(&client, RECOVERED).await?, items(&client, FINDINGS).await?);
        reports.push(Report { database: target.database, recovered, unrecoverable, missing });
        clients.push(client);
    }

    if args.json {
        line(serde_json::to_string_pretty(&reports)?);
    } else {
        reports.iter().for_each(Report::show);
    }
    if !args.dry_run {
        let decider = args.because.decider();
        for (report, client) in reports.iter().zip(clients) {
            let subjects: Vec<&str> = report.unrecoverable.iter().map(|item| item.subject.as_str()).collect();
            client.execute(ACKNOWLEDGE, &[&subjects, &decider.who, &decider.why, &report.summary()]).await?;
        }
    }
    Ok(if reports.iter().all(|report| report.missing.is_empty()) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Waits for the service's own check, and then for the one that `--since` requests.
async fn await_check(client: &Client, args: &Args) -> anyhow::Result<()> {
    lab::await_restore_check(client, args.wait).await?;
    if let Some(since) = args.since {
        client
            .execute(
                "update restore_check set incarnation = null, checkpoint = null, read_since = $1",
                &[&since],
            )
            .await?;
        lab::await_restore_check(client, args.wait).await?;
    }
    Ok(())
}

async fn items(client: &Client, sql: &str) -> anyhow::Result<Vec<Item>> {
    let rows = client.query(sql, &[]).await?;
    rows.iter().map(|row| Ok(Item { subject: row.try_get(0)?, detail: row.try_get(1)? })).collect()
}

/// The witness is read first, so an order in flight is never reported as missing.
async fn find_missing(
    state: &State,
    witness: &Witness,
    client: &Client,
    target: &Target,
) -> anyhow::Result<Vec<Item>> {
    let other = lab::open(state, witness.database).await?;
    let mut chunks = pin!(other.query_raw(witness.query, [0; 0]).await?.try_chunks(10_000));
    let mut missing = Vec::new();
    while let Some(rows) = chunks.try_next().await? {
        let column =
            |index: usize| rows.iter().map(|row| row.try_get(index)).collect::<Result<Vec<&str>, _>>();
        for row in client.query(target.lacks, &[&column(0)?, &column(1)?]).await? {
            let detail = format!("{} has it as {}", witness.database, row.try_get::<_, &str>(1)?);
            missing.push(Item { subject: row.try_get(0)?, detail });
        }
    }
    Ok(missing)
}

impl Report {
    fn sections(&self) -> [(&str, &[Item]); 3] {
        [("recovered", &self.recovered), ("unrecoverable", &self.unrecoverable), ("missing", &self.missing)]
    }

    fn summary(&self) -> String {
        self.sections().map(|(name, items)| format!("{} {name}", items.len())).join(", ")
    }

    fn show(&self) {
        line(format_args!("{}: {}", self.database, self.summary()));
        for (name, items) in self.sections() {
            for Item { subject, detail } in items {
                line(format_args!("  {name:<14} {subject}: {detail}"));
            }
        }
    }
}
