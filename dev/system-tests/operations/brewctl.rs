//! Runs `brewctl` on one test's database and the shared Kafka.

use serde_json::Value;
use testkit::{TestDatabase, run_to_end};

use crate::shop::BREW;

/// Runs `brewctl` with `arguments`, which are split at spaces. Returns the standard output as `Ok` for exit code 0, and
/// all output as `Err` for exit code 1. Panics on any other exit code.
pub(crate) async fn brewctl(database: &TestDatabase, arguments: &str) -> Result<String, String> {
    let kafka = testkit::kafka();
    let settings = [("DATABASE_URL", database.url.as_str()), ("KAFKA_BROKERS", kafka.brokers.as_str())];
    let run = run_to_end(BREW, &arguments.split(' ').collect::<Vec<_>>(), &settings).await;
    let output = String::from_utf8_lossy(&run.stdout).into_owned();
    match run.status.code() {
        Some(0) => Ok(output),
        Some(1) => Err(format!("{output}{}", String::from_utf8_lossy(&run.stderr))),
        _ => panic!("brewctl {arguments}: {run:?}"),
    }
}

/// Runs a command that prints a list with `--json`, and returns the text field `field` of each item.
pub(crate) async fn listed(database: &TestDatabase, arguments: &str, field: &str) -> Vec<String> {
    let output = brewctl(database, &format!("{arguments} --json")).await.unwrap();
    let items: Vec<Value> = serde_json::from_str(&output).unwrap();
    items.iter().map(|item| item[field].as_str().unwrap().to_owned()).collect()
}
