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
    let fixture = with_failover_slot(&mut server).await;
    let _publishers = [fixture.publisher(&[]), fixture.publisher(&[])];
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

/// The standby has the backlog, but not the spill of its middle part.
#[tokio::test]
async fn connector_mode_needs_no_operator_after_a_failover_in_a_spilling_backlog() {
    let mut server = Server::start().await;
    let fixture = with_failover_slot(&mut server).await;
    fixture.published().await;
    fixture.brewctl("pause --why test").await;
    let spilled = "(select count(*) from brew.outbox)";
    let confirmed = "(select (confirmed_flush_lsn - '0/0')::bigint from pg_replication_slots where failover)";
    let start = fixture.database.number(confirmed).await;

    let stop = CancellationToken::new();
    let fail_over = async {
        fixture.until_written(2000).await;
        let publisher = fixture.publisher(&[("BREW__RELAY__BATCH_SIZE", "2")]);
        fixture.until_true(&format!("{confirmed} > {start} and {spilled} between 50 and 1500")).await;

        server.cut_off_standby().await;
        let at_cut = fixture.database.number(spilled).await;
        fixture.until_true(&format!("{spilled} > {at_cut} + 100")).await;
        let stored = "select (connector #> '{progress,lsn}')::bigint from brew.outbox_stream";
        let reached = fixture.database.number(confirmed).await;
        server.fail_over(false).await;
        drop(publisher);
        assert!(
            reached <= fixture.database.number(stored).await,
            "the slot passed a spill that the standby lacks"
        );
    };
    let (interrupted, ()) =
        tokio::join!(AssertUnwindSafe(fixture.write_until(&stop)).catch_unwind(), fail_over);
    assert!(interrupted.is_err());

    let _publisher = fixture.publisher(&[]);
    tokio::join!(fixture.write_until(&stop), async {
        fixture.brewctl("resume").await;
        fixture.until_written(200).await;
        stop.cancel();
    });
    fixture.assert_delivered().await;
}

/// Adds a standby, and waits until it has a copy of the connector's slot.
async fn with_failover_slot(server: &mut Server) -> Captured {
    server.add_standby(true).await;
    let fixture = Captured::on(server.database(Vec::new()).await, testkit::kafka(), "").await;
    assert!(fixture.command("doctor").await.unwrap().contains("it is not a failover slot"));
    let url = format!("{}?replication=database", fixture.database.url);
    let alter = format!("ALTER_REPLICATION_SLOT {} (FAILOVER true)", fixture.database.name());
    assert!(testkit::run_to_end("psql", &[&url, "-c", &alter], &[]).await.status.success());
    assert!(!fixture.command("doctor").await.unwrap().contains("failover"));

    let _publisher = fixture.publisher(&[]);
    let standby = server.standby().await;
    until("the standby's copy of the slot", async || {
        fixture.execute("select pg_log_standby_snapshot()").await;
        standby
            .query_opt("select from pg_replication_slots where synced and not temporary", &[])
            .await
            .unwrap()
    })
    .await;
    fixture
}
