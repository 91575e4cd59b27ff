//! Tests an upgrade beside running writers.

use futures::future::join_all;
use outbox::{install, migrations};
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
