//! Checks the outbox table, using the Postgres role of the application that writes to it. Every insert is rolled back.

use anyhow::Context;
use tokio_postgres::{Client, Error, error::SqlState};

use super::check::Check;

/// Inserts a minimal valid row. The row is never committed, so no relay publishes it.
const INSERT: &str =
    "insert into outbox (aggregate_id, topic, payload) values ('selftest', 'selftest', '{}')";

/// Inserts that the outbox must reject. Each is paired with the name of the column that gets an invalid value.
const INVALID_INSERTS: [(&str, &str); 4] = [
    (
        "aggregate_id",
        "insert into outbox (aggregate_id, topic, payload) values (repeat('x', 2500), 'selftest', '{}')",
    ),
    ("topic", "select outbox_append('selftest', 'not a topic', '{}')"),
    (
        "payload",
        "insert into outbox (aggregate_id, topic, payload)
         values ('selftest', 'selftest', to_jsonb(repeat('x', 1000000)))",
    ),
    ("headers", "select outbox_append('selftest', 'selftest', '{}', null, '[1]')"),
];

pub(super) async fn check(url: &str) -> anyhow::Result<Vec<Check>> {
    let (one, two) = (open(url).await?, open(url).await?);
    Ok(vec![
        Check::new("three columns are enough", three_columns(&one).await),
        Check::new("the outbox has a name", source_name(&one).await),
        Check::new("ids are drawn one by one", sequence(&one).await),
        Check::new("what could not be sent is refused", rejects_invalid_rows(&one).await),
        Check::new("outbox_append() keeps an aggregate's order", append_waits(&one, &two).await),
    ])
}

pub(super) async fn open(url: &str) -> anyhow::Result<Client> {
    let client = operations::connect(url).await.context("failed to connect to the outbox (--url)")?;
    // Brew's Postgres connections turn `row_security` off. Restore the default, so that the checks are subject to the
    // same row-level security policies as a real writer.
    client.batch_execute("reset row_security").await?;
    Ok(client)
}

/// Runs `sql` in a transaction, rolls it back, and returns the error if `sql` failed.
async fn rolled_back(client: &Client, sql: &str) -> Result<(), Error> {
    client.batch_execute("begin").await?;
    let result = client.batch_execute(sql).await;
    client.batch_execute("rollback").await?;
    result
}

fn message(error: &Error) -> String {
    error.as_db_error().map_or_else(|| error.to_string(), |database| database.message().to_owned())
}

async fn three_columns(client: &Client) -> Result<String, String> {
    match rolled_back(client, INSERT).await {
        Ok(()) => Ok("an INSERT with aggregate_id, topic and payload works for this role".to_owned()),
        Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => {
            Err("the outbox table does not exist: run `outbox-publisher migrate`, or add ?schema= to --url"
                .to_owned())
        }
        Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
            let grant =
                "grant this role insert and select (id) on outbox, and usage on sequence outbox_id_seq";
            Err(format!("{}; {grant}", message(&error)))
        }
        Err(error) => Err(message(&error)),
    }
}

async fn source_name(client: &Client) -> Result<String, String> {
    let default = "select coalesce(pg_get_expr(adbin, adrelid), '')
                     from pg_attribute left join pg_attrdef on adrelid = attrelid and adnum = attnum
                    where attrelid = to_regclass('outbox') and attname = 'source'";
    let row = client.query_opt(default, &[]).await.map_err(|error| message(&error))?;
    let text: String = row.map(|row| row.get(0)).unwrap_or_default();
    match text.split('\'').nth(1) {
        None | Some("" | "unnamed") => {
            Err("the outbox has no source name: run select outbox_set_source('my-service')".to_owned())
        }
        Some(name) => Ok(format!("`{name}`")),
    }
}

async fn sequence(client: &Client) -> Result<String, String> {
    let cache = "select seqcache from pg_sequence where seqrelid = to_regclass('outbox_id_seq')";
    let row = client.query_opt(cache, &[]).await.map_err(|error| message(&error))?;
    match row.map(|row| row.get::<_, i64>(0)) {
        Some(1) => Ok("outbox_id_seq has CACHE 1".to_owned()),
        Some(cached) => Err(format!(
            "each session caches {cached} ids, which breaks ordering: run alter sequence outbox_id_seq cache 1"
        )),
        None => Err("the sequence outbox_id_seq does not exist".to_owned()),
    }
}

async fn rejects_invalid_rows(client: &Client) -> Result<String, String> {
    let mut columns = Vec::new();
    for (column, sql) in INVALID_INSERTS {
        match rolled_back(client, sql).await {
            Err(error) if error.code() == Some(&SqlState::CHECK_VIOLATION) => columns.push(column),
            Err(error) => return Err(format!("{column}: {}", message(&error))),
            Ok(()) => {
                return Err(format!("an invalid {column} value was accepted: a constraint is missing"));
            }
        }
    }
    Ok(columns.join(", "))
}

/// Checks that an uncommitted `outbox_append()` blocks another append to the same aggregate, and does not block an
/// append to a different aggregate.
async fn append_waits(one: &Client, two: &Client) -> Result<String, String> {
    let append = |aggregate: &str| {
        format!("set local lock_timeout = '300ms'; select outbox_append('{aggregate}', 'selftest', '{{}}')")
    };
    let appends = async {
        one.batch_execute("begin").await?;
        one.batch_execute(&append("selftest-a")).await?;
        let same = rolled_back(two, &append("selftest-a")).await;
        let other = rolled_back(two, &append("selftest-b")).await;
        one.batch_execute("rollback").await?;
        Ok::<_, Error>((same, other))
    };
    match appends.await.map_err(|error| message(&error))? {
        (Err(error), Ok(())) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {
            Ok("only writers of the same aggregate wait for each other".to_owned())
        }
        (Ok(()), _) => {
            Err("a later writer does not wait: outbox_append() differs from the migrations".to_owned())
        }
        (Err(error), Ok(())) | (_, Err(error)) => Err(message(&error)),
    }
}
