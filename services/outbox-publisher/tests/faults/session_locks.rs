//! A publisher that falls silent loses its session's advisory lock, between any two statements. A proxy holds back the
//! chosen statement, because a signal would hit that moment only by chance.

use std::time::Duration;

use nix::sys::signal::Signal;
use outbox::{Session, SessionOptions, cdc::Leader};
use testkit::{Proxy, TestDatabase, until};

use crate::{captured::Captured, common::Stage, support::SHORT_TIMEOUTS};

const LOCK_HOLDERS: &str = "select count(*) from pg_locks join pg_stat_activity using (pid)
    where locktype = 'advisory' and datname = current_database()";
const IS_SILENT: &str = "state_change < now() - interval '2 s'";

/// Returns the database's URL through `proxy`, which can read the statements only without TLS.
fn url_through(proxy: &Proxy, database: &TestDatabase) -> String {
    proxy.url_for(&database.url) + "?sslmode=disable"
}

fn options_through(proxy: &Proxy, database: &TestDatabase) -> SessionOptions {
    SessionOptions {
        idle_in_transaction_timeout: Duration::from_secs(5),
        ..testkit::session_options(&url_through(proxy, database))
    }
}

fn follows_begin(request: &[u8]) -> bool {
    String::from_utf8_lossy(request).contains("set local")
}

async fn until_lock_holders(database: &TestDatabase, count: i64, condition: &str) {
    let sql = format!("{LOCK_HOLDERS} and {condition}");
    until(&format!("{count} from {sql}"), async || (database.number(&sql).await == count).then_some(()))
        .await;
}

#[tokio::test]
async fn connector_mode_replaces_a_leader_that_freezes_in_a_transaction() {
    let fixture = Captured::new("").await;
    let proxy = Proxy::start().await;
    let url = url_through(&proxy, &fixture.database) + "&schema=brew";
    let settings = [("DATABASE_URL", url.as_str()), ("BREW__UPKEEP__ENABLED", "false")];
    let frozen = fixture.publisher(&[&SHORT_TIMEOUTS[..], &settings].concat());
    fixture.until_confirmed().await;

    // While the spill has an unsent row, the leader queries it in a transaction for each batch.
    fixture.brewctl("pause --why test").await;
    fixture.insert(1, &["a"]).await;
    fixture.until_confirmed().await;
    proxy.hold(follows_begin);
    fixture.insert(2, &["a"]).await;
    until_lock_holders(&fixture.database, 1, &format!("state = 'idle in transaction' and {IS_SILENT}")).await;
    frozen.signal(Signal::SIGSTOP);

    let _other = fixture.publisher(&SHORT_TIMEOUTS);
    fixture.until_confirmed().await;
    assert_eq!(fixture.spilled().await, 2);
}

#[tokio::test]
async fn a_cdc_leader_that_freezes_in_a_transaction_loses_its_lock() {
    let database = testkit::database(outbox::migrations("shop")).await;
    let proxy = Proxy::start().await;
    let other = Leader::connect(&testkit::session_options(&database.url)).await.unwrap();
    let mut frozen = Leader::connect(&options_through(&proxy, &database)).await.unwrap();
    assert!(frozen.try_acquire().await.unwrap());

    proxy.hold(follows_begin);
    tokio::select! {
        ended = frozen.take_shards() => panic!("the proxy held nothing back: {ended:?}"),
        () = until("the leader lock", async || other.try_acquire().await.unwrap().then_some(())) => {}
    }
}

#[tokio::test]
async fn a_publisher_that_freezes_as_soon_as_it_has_a_lane_loses_its_lock() {
    let database = testkit::database(outbox::migrations("shop")).await;
    let proxy = Proxy::start().await;
    let mut frozen = Session::connect(&options_through(&proxy, &database)).await.unwrap();

    // A timeout that is set in a statement of its own must not reach the server.
    proxy.hold(|request| String::from_utf8_lossy(request).contains("set idle_session_timeout"));
    let watch = async {
        until_lock_holders(&database, 1, "true").await;
        until_lock_holders(&database, 0, "true").await;
    };
    assert!(tokio::join!(frozen.try_lock_lane(0), watch).0.unwrap());
}

#[tokio::test]
async fn a_publisher_that_freezes_during_maintenance_loses_its_lock() {
    let stage = Stage::polling(testkit::kafka()).await;
    // This lock makes maintenance wait until the proxy is ready.
    let gate = stage.database.client().await;
    gate.batch_execute("begin; lock table only outbox in share update exclusive mode").await.unwrap();
    let proxy = Proxy::start().await;
    let url = url_through(&proxy, &stage.database);
    let settings = [
        ("BREW__SOURCES__SHOP__URL", url.as_str()),
        ("BREW__UPKEEP__ENABLED", "true"),
        ("BREW__UPKEEP__DAYS_AHEAD", "5"),
        ("BREW__UPKEEP__LOCK_TIMEOUT_MS", "60000"),
        ("BREW__UPKEEP__STATEMENT_TIMEOUT_MS", "60000"),
    ];
    let _frozen = stage.publisher(&[&SHORT_TIMEOUTS[..], &settings].concat());
    until_lock_holders(&stage.database, 1, "wait_event_type = 'Lock'").await;

    proxy.hold(|request| String::from_utf8_lossy(request).contains("pg_advisory_unlock"));
    gate.batch_execute("commit").await.unwrap();
    until_lock_holders(&stage.database, 1, &format!("state = 'idle' and {IS_SILENT}")).await;
    until_lock_holders(&stage.database, 0, "true").await;
}
