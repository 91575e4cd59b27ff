//! Connector mode continues from a failover slot on the new primary.

use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use testkit::{Server, until};
use tokio_util::sync::CancellationToken;

use crate::captured::Captured;

/// The outbox is paused and the standby cut off, so the failover loses the last spills and stored positions.
#[tokio::test]
async fn connector_mode_loses_no_event_in_a_failover_with_a_failover_slot() {
    let mut server = Server::start().await;
    server.add_standby(true).await;
    let fixture = Captured::on(server.database(Vec::new()).await, testkit::kafka(), "").await;
    assert!(fixture.command("doctor").await.unwrap().contains("it is not a failover slot"));
    let url = format!("{}?replication=database", fixture.database.url);
    let alter = format!("ALTER_REPLICATION_SLOT {} (FAILOVER true)", fixture.database.name());
    assert!(testkit::run_to_end("psql", &[&url, "-c", &alter], &[]).await.status.success());
    assert!(!fixture.command("doctor").await.unwrap().contains("failover"));

    let _publishers = [fixture.publisher(&[]), fixture.publisher(&[])];
    let standby = server.standby().await;
    until("the standby's copy of the slot", async || {
        fixture.execute("select pg_log_standby_snapshot()").await;
        standby
            .query_opt("select from pg_replication_slots where synced and not temporary", &[])
            .await
            .unwrap()
    })
    .await;
    let write = async |count| {
        let stop = CancellationToken::new();
        tokio::join!(fixture.write_until(&stop), async {
            fixture.until_written(count).await;
            stop.cancel();
        });
    };
    fixture.until_confirmed().await;
    write(300).await;
    fixture.brewctl("pause --why test").await;
    // These writers panic when the primary crashes under them.
    let never = CancellationToken::new();
    let (interrupted, ()) =
        tokio::join!(AssertUnwindSafe(fixture.write_until(&never)).catch_unwind(), async {
            fixture.until_written(800).await;
            server.cut_off_standby().await;
            fixture.until_written(50).await;
            server.fail_over(false).await;
        });
    assert!(interrupted.is_err());
    write(200).await;
    fixture.brewctl("resume").await;
    write(200).await;
    fixture.assert_delivered().await;
}
