//! A proxy loses its Postgres connections, and keeps its client connections open. The publishers use their default
//! timeouts, and writers keep inserting. The cases run side by side, because they mostly wait.

use std::time::Duration;

use testkit::{Proxy, free_address, http_get, until, within};
use tokio_util::sync::CancellationToken;

use crate::{captured::Captured, common::Stage};

const RECOVERY_LIMIT: Duration = Duration::from_secs(120);
const ACTIVE_SLOT: &str = "pg_replication_slots where database = current_database() and active";

async fn is_ready(admin: &str) -> bool {
    http_get(admin, "/readyz").await.is_some_and(|response| response.contains("200 OK"))
}

/// Only a replication connection sends CopyData messages.
fn silence_stream(proxy: &Proxy) {
    proxy.hold(|request| request.starts_with(b"d"));
}

async fn outbox_recovers(case: &str, stage: Stage, silence: fn(&Proxy)) {
    let proxy = Proxy::start().await;
    let url = proxy.url_for(&stage.database.url);
    let admins = [free_address(), free_address()];
    let start = |admin: &String| {
        stage.publisher(&[("BREW__SOURCES__SHOP__URL", &url), ("BREW__ADMIN__ADDRESS", admin)])
    };
    let publishers = admins.each_ref().map(start);
    let are_ready = async || is_ready(&admins[0]).await && is_ready(&admins[1]).await;
    stage.append(100, 50).await;
    stage.until_published().await;
    until("ready publishers", async || are_ready().await.then_some(())).await;
    let old_sender =
        stage.number(&format!("select coalesce(max(active_pid), 0)::bigint from {ACTIVE_SLOT}")).await;

    silence(&proxy);
    let started = std::time::Instant::now();
    let client = stage.database.client().await;
    let topic = &stage.topic;
    stage.append(100, 50).await;
    client
        .batch_execute(&format!("select outbox_schedule('t', now(), 'timer', '{topic}', '{{}}')"))
        .await
        .unwrap();

    let has_recovered = format!(
        "select from outbox timer
          where aggregate_id = 'timer'
            and not exists (select from outbox where id <= timer.id and published_at is null)
            and {} = exists (select from {ACTIVE_SLOT} and active_pid <> {old_sender})",
        stage.cdc
    );
    within(RECOVERY_LIMIT, case, async || {
        client.batch_execute(&format!("select outbox_append('order-1', '{topic}', '{{}}')")).await.unwrap();
        client.query_opt(&has_recovered, &[]).await.unwrap()?;
        are_ready().await.then_some(())
    })
    .await;
    eprintln!("{case} recovered after {:.0?}", started.elapsed());
    let repeats = stage.finish(publishers).await.repeats;
    assert!(stage.delivery != "exactly-once" || repeats == 0);
}

#[tokio::test]
async fn polling_cdc_exactly_once_and_timers_recover_from_silent_connections() {
    let kafka = testkit::kafka;
    let cases = [
        outbox_recovers("polling", Stage::polling(kafka()).await, Proxy::lose_connections),
        outbox_recovers("exactly-once", Stage::exactly_once(kafka()).await, Proxy::lose_connections),
        outbox_recovers("CDC", Stage::cdc(kafka()).await, Proxy::lose_connections),
        outbox_recovers("CDC's stream", Stage::cdc(kafka()).await, silence_stream),
    ];
    futures::future::join_all(cases).await;
}

#[tokio::test]
async fn connector_recovers_from_silent_connections() {
    tokio::join!(connector_recovers(Proxy::lose_connections), connector_recovers(silence_stream));
}

async fn connector_recovers(silence: fn(&Proxy)) {
    let fixture = Captured::new("").await;
    let proxy = Proxy::start().await;
    let url = proxy.url_for(&fixture.url);
    let _publishers = [(); 2].map(|()| fixture.publisher(&[("DATABASE_URL", &url)]));
    let stop = CancellationToken::new();

    let fault = async {
        fixture.until_confirmed().await;
        silence(&proxy);
        fixture.until_confirmed().await;
        stop.cancel();
    };
    tokio::join!(fixture.write_until(&stop), fault);
    fixture.assert_delivered().await;
}
