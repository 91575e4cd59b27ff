//! Test databases must not accumulate on the shared Postgres server.

#![cfg(target_os = "linux")]

use tokio::process::Command;

/// If this variable is set, the test only creates a database, and in it a replication slot of this name.
const CREATE: &str = "BREW_TEST_CREATE_DATABASE";

/// The test starts its own binary twice, in place of two other test binaries.
#[tokio::test]
async fn test_binary_drops_only_the_databases_and_slots_of_processes_that_have_exited() {
    let database = testkit::database(Vec::new()).await;
    if let Ok(slot) = std::env::var(CREATE) {
        return database
            .execute(&format!("select pg_create_logical_replication_slot('{slot}', 'pgoutput')"))
            .await;
    }
    for slot in ["first", "second"].map(|order| format!("{}_{order}", database.name())) {
        let run = Command::new(std::env::current_exe().unwrap()).env(CREATE, &slot).output().await.unwrap();
        assert!(run.status.success(), "{run:?}");
        let slots = "select slot_name::text from pg_replication_slots where starts_with(slot_name, current_database())";
        assert_eq!(database.client().await.query_one(slots, &[]).await.unwrap().get::<_, &str>(0), slot);
    }
}
