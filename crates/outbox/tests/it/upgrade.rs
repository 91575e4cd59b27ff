//! Tests an upgrade while writers run, and the check that an outbox is upgraded.

use futures::future::join_all;
use outbox::{
    Error,
    install::{install, require_current},
    migrations,
};
use tokio_util::sync::CancellationToken;

const JSON: &str = "select outbox_append(pg_backend_pid()::text, 't', '1')";
const BYTES: &str = "select outbox_append_bytes(pg_backend_pid()::text, 't', 'milk')";

/// The two functions lock `outbox` and `outbox_control` in different orders, and the upgrade alters both.
#[tokio::test]
async fn upgrade_from_1_3_rolls_back_no_writer() {
    let all = migrations("shop");
    let old = all.iter().take_while(|migration| migration.name != "outbox_0029_maintenance_state").count();
    let database = testkit::database_without_template(Vec::new()).await;
    let client = database.client().await;
    install(&client, &all[..old], None).await.unwrap();
    client.batch_execute("update outbox_control set binary_payloads = true").await.unwrap();

    let upgraded = CancellationToken::new();
    let write = async |[first, second]: [&str; 2]| {
        let writer = database.client().await;
        while !upgraded.is_cancelled() {
            for statement in ["begin", first, second, "commit"] {
                writer.batch_execute(statement).await.unwrap();
            }
        }
    };
    let upgrade = async {
        let has_rows = async || (database.number("select count(*) from outbox").await > 20).then_some(());
        testkit::until("the writers", has_rows).await;
        install(&client, &all, None).await.unwrap();
        upgraded.cancel();
    };

    tokio::join!(join_all([[JSON, BYTES], [BYTES, JSON]].repeat(3).into_iter().map(write)), upgrade);
}

#[tokio::test]
async fn schema_check_fails_only_for_an_old_outbox_even_without_its_history() {
    let all = migrations("shop");
    let database = testkit::database_without_template(Vec::new()).await;
    let client = database.client().await;
    let is_outdated = async || match require_current(&client).await {
        Err(Error::Outdated) => true,
        checked => checked.map(|()| false).unwrap(),
    };
    let rename =
        async |from: &str, to: &str| database.execute(&format!("alter table {from} rename to {to}")).await;
    assert!(!is_outdated().await, "there is no outbox");

    let old = all.iter().take_while(|migration| migration.name != "outbox_0030_stream_gaps").count();
    install(&client, &all[..old], None).await.unwrap();
    assert!(is_outdated().await);
    rename("outbox_migrations", "hidden").await;
    assert!(is_outdated().await, "the catalog shows the old version");
    rename("hidden", "outbox_migrations").await;

    install(&client, &all[..all.len() - 1], None).await.unwrap();
    assert!(is_outdated().await, "the last migration is missing");
    install(&client, &all, None).await.unwrap();
    database.execute("insert into outbox_migrations values ('outbox_9999_later', 0)").await;
    assert!(!is_outdated().await, "the schema is newer");
    database.execute("alter table outbox_migrations enable row level security").await;
    client.batch_execute("set role pg_read_all_data; set row_security = off").await.unwrap();
    assert!(!is_outdated().await, "row-level security hides the history");
    client.batch_execute("reset role").await.unwrap();
    rename("outbox_migrations", "hidden").await;
    assert!(!is_outdated().await, "the catalog shows the current version");
}
