//! Helpers that several test files of this binary use.

use testkit::{TestDatabase, run_to_end};

use crate::common::PROGRAM;

/// An outbox table as an application might have had it before adopting Brew.
pub(crate) const OLD_TABLE: &str = "
    create table outbox (
        id bigserial primary key, aggregate_id text not null, topic varchar(255) not null, payload jsonb not null,
        created_at timestamptz not null default now(), published_at timestamptz);
    create index outbox_pending on outbox (id) where published_at is null;";

/// An SQL condition that selects the current database's slot in `pg_replication_slots`.
pub(crate) const SLOT: &str =
    "slot_name = 'brew_outbox_' || (select oid from pg_database where datname = current_database())";

/// Creates an outbox named `source` with `rows` pending events.
pub(crate) async fn outbox_with_rows(source: &str, topic: &str, rows: u32) -> TestDatabase {
    let database = testkit::named_outbox(source).await;
    fill(&database, topic, rows).await;
    database
}

pub(crate) async fn fill(database: &TestDatabase, topic: &str, rows: u32) {
    let fill = format!(
        "insert into outbox (aggregate_id, topic, payload)
         select 'order-' || n % 10, '{topic}', '{{}}' from generate_series(1, {rows}) n"
    );
    database.client().await.batch_execute(&fill).await.unwrap();
}

pub(crate) async fn pending(database: &TestDatabase) -> i64 {
    database.number("select count(*) from outbox where published_at is null").await
}

/// Runs `outbox-publisher` with `arguments` on the database at `url` and the test Kafka. On success, returns its
/// standard output. On failure, returns an error that contains its standard output and standard error.
pub(crate) async fn run(url: &str, arguments: &str) -> Result<String, String> {
    let settings = [("DATABASE_URL", url), ("KAFKA_BROKERS", &testkit::kafka().brokers)];
    let run = run_to_end(PROGRAM, &arguments.split(' ').collect::<Vec<_>>(), &settings).await;
    let output = String::from_utf8(run.stdout).unwrap();
    if run.status.success() { Ok(output) } else { Err(output + &String::from_utf8_lossy(&run.stderr)) }
}

/// Runs `doctor`, which must fail, and returns the fix of its first problem.
pub(crate) async fn first_fix(url: &str) -> String {
    let output = run(url, "doctor").await.unwrap_err();
    output
        .lines()
        .skip_while(|line| !line.starts_with("PROBLEM"))
        .find_map(|line| line.trim().strip_prefix("fix: "))
        .unwrap()
        .to_owned()
}
