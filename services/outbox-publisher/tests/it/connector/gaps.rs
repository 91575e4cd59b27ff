//! A gap is reported until an operator accepts it. The stream continues meanwhile, unless it cannot read on or would
//! discard rows.

use std::time::Duration;

use testkit::{Proxy, Replies, Server, http_get, until};
use tokio_util::sync::CancellationToken;

use crate::captured::Captured;

const INSERT: &str = "insert into outbox values (default, 'TOPIC', 'a', '', '0')";
const CHANGE_OWNER: &str = "alter publication dbz_publication owner to pg_database_owner";
const PUBLISH_ONE_TABLE: &str =
    "drop publication dbz_publication; create publication dbz_publication for table outbox";

/// Publishes until `publication` is older than all WAL that the slot has not read.
///
/// A new slot inherits the oldest `catalog_xmin` of the server's other slots. That value advances only when a publisher
/// reads a later list of running transactions, which a checkpoint writes.
async fn until_slot_passes(fixture: &Captured, publication: &str) {
    let is_passed = format!(
        "select count(*) from pg_replication_slots, pg_publication p
          where pubname = '{publication}' and slot_name = current_database() and age(p.xmin) > age(catalog_xmin)"
    );

    until("the slot to pass the publication", async || {
        fixture.execute("checkpoint").await;
        fixture.published().await;
        (fixture.database.number(&is_passed).await == 1).then_some(())
    })
    .await;
}

/// Waits until each of the `metrics` has `value`.
async fn until_metrics(admin: &str, metrics: &[&str], value: u32) {
    let has_value = |page: &str, name| {
        page.lines().any(|line| line.starts_with(name) && line.ends_with(&format!(" {value}")))
    };
    let is_wanted = |page: &String| metrics.iter().all(|name| has_value(page, *name));
    until("the metrics", async || http_get(admin, "/metrics").await.filter(is_wanted)).await;
}

#[tokio::test]
async fn each_change_that_can_omit_events_is_reported_until_it_is_accepted() {
    let fixture = Captured::new(PUBLISH_ONE_TABLE).await;
    let publish = |operations| format!("alter publication dbz_publication set (publish = '{operations}')");
    let changes = [
        (
            "is ahead",
            "select pg_replication_slot_advance(current_database(), pg_current_wal_lsn())".to_owned(),
        ),
        ("has changed", format!("{}; {INSERT}; {}", publish("update"), publish("insert"))),
        (
            "has changed",
            format!(
                "alter publication dbz_publication drop table outbox; {INSERT}; alter publication \
                 dbz_publication add table outbox"
            ),
        ),
    ];
    fixture.published().await;

    for (number, (cause, change)) in changes.iter().enumerate() {
        fixture.until_released().await;
        for statement in change.split(';') {
            fixture.execute(statement).await;
        }
        assert!(fixture.brewctl("status").await.contains("GAP"));

        fixture.insert(number + 1, &["a"]).await;
        assert!(fixture.published().await.ends_with(&format!("a={}", number + 1)));
        let report = fixture.command("doctor").await.unwrap_err();
        assert!(report.contains(cause) && report.contains("missed since 20"), "{report}");

        let accepted = fixture.brewctl("accept-gap --why test").await;
        assert!(accepted.starts_with("accepted") && accepted.contains(cause), "{accepted}");
        fixture.command("doctor").await.unwrap();
    }
    assert_eq!(fixture.published().await, "a=1 a=2 a=3");
    let decisions = "select count(*) from brew.outbox_decisions where action = 'accept-gap'";
    assert_eq!(fixture.database.number(decisions).await, 3);
}

#[tokio::test]
async fn missing_slot_stops_the_stream_until_the_gap_is_accepted() {
    let fixture = Captured::new("").await;
    fixture.published().await;
    fixture.until_released().await;
    fixture.execute("select pg_drop_replication_slot(current_database())").await;

    fixture.until_stopped("is missing").await;
    assert!(fixture.command("--exit-when-drained").await.unwrap_err().contains("accept-gap"));
    assert!(fixture.brewctl("status").await.contains("STOPPED"));

    assert!(fixture.brewctl("accept-gap --why test").await.starts_with("accepted"));
    fixture.insert(1, &["a"]).await;
    assert_eq!(fixture.published().await, "a=1");
}

#[tokio::test]
async fn each_change_of_the_publication_raises_the_alarm_while_events_flow() {
    // A gap also counts as drift.
    const ALARMS: [&str; 2] = ["brew_outbox_gaps", "brew_outbox_drift_problems"];
    let fixture = Captured::new(PUBLISH_ONE_TABLE).await;
    let admin = testkit::free_address();
    let _publishers = [fixture.publisher(&[("BREW__ADMIN__ADDRESS", &admin)]), fixture.publisher(&[])];
    fixture.until_confirmed().await;

    let stop = CancellationToken::new();
    let operate = async {
        for change in [
            "alter publication dbz_publication set (publish = 'insert, update, delete, truncate')",
            PUBLISH_ONE_TABLE,
            "drop publication dbz_publication; create publication dbz_publication for all tables",
            CHANGE_OWNER,
        ] {
            fixture.execute(change).await;
            fixture.until_confirmed().await;
            assert!(fixture.command("doctor").await.unwrap_err().contains("dbz_publication has changed"));
            if change == CHANGE_OWNER {
                until_metrics(&admin, &ALARMS, 1).await;
                until_metrics(&admin, &["brew_ready"], 1).await;
            }

            let accepted = fixture.brewctl("accept-gap --why test").await;
            assert!(accepted.starts_with("accepted"), "{change}: {accepted}");
        }
        until_metrics(&admin, &ALARMS, 0).await;
        stop.cancel();
    };
    tokio::join!(fixture.write_until(&stop), operate);

    fixture.assert_delivered().await;
    fixture.command("doctor").await.unwrap();
}

#[tokio::test]
async fn table_that_is_still_omitted_is_accepted_only_by_name() {
    let tenant = "create schema tenant; create table tenant.outbox (like outbox including all)";
    let fixture = Captured::new(&format!("{tenant}; {PUBLISH_ONE_TABLE}, tenant.outbox")).await;
    fixture.configure("table.include.list=.*.outbox");
    let insert = INSERT.replace("outbox", "tenant.outbox");
    let _publisher = fixture.publisher(&[]);
    fixture.until_confirmed().await;

    fixture.execute(&insert).await;
    fixture.execute("alter publication dbz_publication drop table tenant.outbox").await;
    fixture.insert(1, &["a"]).await;
    fixture.until_confirmed().await;
    assert_eq!(fixture.records().await.len(), 2);

    for refused in ["accept-gap --why test", "accept-gap --table public.outbox --why test"] {
        assert!(fixture.brewctl(refused).await.contains("--table tenant.outbox"));
        assert!(
            fixture.command("doctor").await.unwrap_err().contains("tenant.outbox is not in the publication")
        );
    }
    assert!(fixture.brewctl("accept-gap --table tenant.outbox --why left").await.starts_with("accepted"));
    fixture.execute(&insert).await;
    fixture.until_confirmed().await;
    fixture.command("doctor").await.unwrap();

    // A table that has returned is watched again.
    for change in ["add", "drop"] {
        fixture.execute(&format!("alter publication dbz_publication {change} table tenant.outbox")).await;
        fixture.until_confirmed().await;
    }
    assert!(fixture.command("doctor").await.unwrap_err().contains("tenant.outbox is not in the publication"));
}

#[tokio::test]
async fn publisher_is_not_ready_while_the_publication_delivers_nothing() {
    let fixture = Captured::new(PUBLISH_ONE_TABLE).await;
    fixture.published().await;
    fixture.insert(1, &["a"]).await;
    fixture.execute("alter publication dbz_publication set (publish = 'update')").await;

    fixture.until_stopped("omits inserts").await;
    assert_eq!(fixture.published().await, "a=1");
    assert!(fixture.brewctl("accept-gap --why test").await.contains("add insert"));
}

#[tokio::test]
async fn new_owner_does_not_hide_a_period_without_inserts() {
    let fixture = Captured::new("").await;
    fixture.published().await;

    for statement in [
        "alter publication dbz_publication set (publish = 'update')",
        INSERT,
        "alter publication dbz_publication set (publish = 'insert, update, delete, truncate')",
        CHANGE_OWNER,
        "vacuum full pg_publication",
    ] {
        fixture.execute(statement).await;
    }
    fixture.insert(1, &["a"]).await;

    assert_eq!(fixture.published().await, "a=1");
    assert!(fixture.command("doctor").await.unwrap_err().contains("dbz_publication has changed"));
}

#[tokio::test]
async fn partition_with_an_unlisted_name_stops_the_stream_and_loses_no_event() {
    let fixture = Captured::new(
        "alter table outbox rename to model;
         create table outbox (like model including defaults) partition by list (aggregateid);
         create table outbox_a partition of outbox for values in ('a')",
    )
    .await;
    fixture.configure("table.include.list=public.outbox_.*");
    let publisher = fixture.publisher(&[]);
    fixture.until_confirmed().await;
    fixture.execute("create table rest partition of outbox default").await;
    fixture.insert(1, &["b"]).await;
    fixture
        .until_true("(select gaps::text from brew.outbox_stream) ~ 'rest is published under a name'")
        .await;
    assert!(fixture.brewctl("status").await.contains("STOPPED"));
    drop(publisher);

    fixture.configure("table.include.list=public.outbox_.*,public.rest");
    let publisher = fixture.publisher(&[]);
    until("the new list", async || {
        fixture.brewctl("accept-gap --why listed").await.starts_with("accepted").then_some(())
    })
    .await;
    fixture.until_confirmed().await;
    drop(publisher);
    assert_eq!(fixture.published().await, "b=1");
}

#[tokio::test]
async fn no_table_leaves_the_stream_unnoticed() {
    let mut fixture =
        Captured::new("create schema brew; create table brew.outbox_events (like outbox including defaults)")
            .await;
    fixture.configure("table.include.list=public.outbox,brew.outbox.*");
    fixture.published().await;
    fixture
        .execute(
            "insert into brew.outbox_events values (default, 'TOPIC', 'a', '', '1');
             alter table outbox rename to old; insert into old values (default, 'TOPIC', 'a', '', '2');
             create table outbox (like old); drop table old",
        )
        .await;
    assert_eq!(fixture.published().await, "a=1 a=2");
    assert!(fixture.brewctl("accept-gap --why test").await.starts_with("the stream has no gap\ndatabase: "));

    fixture.configure("");
    let _publisher = fixture.publisher(&[]);
    fixture.until_true("(select connector ->> 'gap' from brew.outbox_stream) ~ 'no longer captures'").await;
    fixture.application.url += "_other";
    assert!(fixture.command("").await.unwrap_err().contains("the schema brew already has the position"));
}

#[tokio::test]
async fn accepted_gap_keeps_the_unread_rows_of_a_table_that_was_renamed_and_dropped() {
    let fixture = Captured::new("").await;
    fixture.published().await;
    fixture.execute("alter table outbox rename to old; create table outbox (like old including all)").await;
    fixture.execute(&INSERT.replace("outbox", "old")).await;
    fixture.execute("drop table old; alter publication dbz_publication set (publish = 'insert')").await;
    let accepted = fixture.brewctl("accept-gap --why test").await;
    assert!(accepted.starts_with("accepted"), "{accepted}");
    assert_eq!(fixture.published().await, "a=0");
}

#[tokio::test]
async fn new_publication_discards_no_unread_event_and_works_once_the_slot_has_passed_it() {
    let Some(server) = Server::if_any().await else { return };
    let fixture = Captured::on(server.database(Vec::new()).await, testkit::kafka(), "").await;
    fixture.published().await;
    fixture.insert(1, &["a"]).await;
    fixture.execute("create publication narrow for table outbox").await;

    fixture.configure("publication.name=narrow");
    fixture.until_stopped("the publication narrow").await;
    let refusal = fixture.brewctl("accept-gap --why test").await;
    assert!(refusal.contains("back to dbz_publication") && refusal.contains("--from-now"), "{refusal}");

    fixture.configure("");
    until_slot_passes(&fixture, "narrow").await;
    assert_eq!(fixture.published().await, "a=1");

    fixture.insert(2, &["a"]).await;
    fixture.configure("publication.name=narrow");
    assert_eq!(fixture.published().await, "a=1 a=2");
}

#[tokio::test]
async fn other_publication_that_omits_unread_events_stops_the_stream() {
    let fixture =
        Captured::new("create publication updates for table outbox with (publish = 'update')").await;
    until_slot_passes(&fixture, "updates").await;
    fixture.insert(1, &["a"]).await;

    fixture.configure("publication.name=updates");
    let publisher = fixture.publisher(&[]);
    fixture.until_true("(select connector ->> 'gap' from brew.outbox_stream) ~ 'omits inserts'").await;
    drop(publisher);

    fixture.configure("");
    let _publisher = fixture.publisher(&[]);
    fixture
        .until_true("(select connector #>> '{definition,publication}' from brew.outbox_stream) <> 'updates'")
        .await;
    assert!(fixture.brewctl("accept-gap --why test").await.starts_with("accepted"));
    fixture.until_confirmed().await;
    assert_eq!(fixture.records().await.len(), 1);
}

#[tokio::test]
async fn renamed_table_that_leaves_the_publication_is_reported_as_a_gap() {
    let other = "create table other (like outbox including all)";
    let fixture = Captured::new(&format!("{other}; {PUBLISH_ONE_TABLE}, other")).await;
    fixture.configure("table.include.list=");
    fixture.execute(&INSERT.replace("outbox", "other")).await;
    fixture.published().await;

    fixture
        .execute("alter table other rename to renamed; alter publication dbz_publication drop table renamed")
        .await;
    fixture.published().await;
    assert!(fixture.brewctl("accept-gap --why test").await.contains("--table public.renamed"));
}

#[tokio::test]
async fn only_the_wal_without_a_publication_is_skipped() {
    let fixture = Captured::new("").await;
    fixture.published().await;
    for number in [1, 3] {
        fixture.insert(number, &["a"]).await;
        fixture.execute("drop publication dbz_publication").await;
        fixture.insert(0, &["missed"; 20]).await;
        fixture.execute("create publication dbz_publication for all tables").await;
        fixture.insert(number + 1, &["a"]).await;

        if fixture.database.number("select current_setting('server_version_num')::bigint").await < 180_000 {
            // With this delay, the WAL sender has failed before the publisher next queries the slot.
            let link = Proxy::start().await;
            link.replies(Replies::Delayed(Duration::from_millis(30)));
            fixture.until_stopped_at(&link.url_for(&fixture.url), "--skip-unreadable").await;
            assert!(fixture.brewctl("accept-gap --why test").await.contains("--skip-unreadable"));
        }
        let accepted = fixture.brewctl("accept-gap --skip-unreadable --why test").await;
        assert!(accepted.starts_with("accepted"), "{accepted}");
        fixture.published().await;
    }

    assert_eq!(fixture.published().await, "a=1 a=2 a=3 a=4");
    fixture.command("doctor").await.unwrap();
}

#[tokio::test]
async fn from_now_discards_the_unread_events() {
    let fixture = Captured::new("").await;
    fixture.published().await;
    fixture.insert(1, &["a"]).await;

    assert!(fixture.brewctl("accept-gap --from-now --why test").await.contains("skipped the unread WAL"));
    fixture.insert(2, &["a"]).await;
    assert_eq!(fixture.published().await, "a=2");
}

#[tokio::test]
async fn from_now_discards_an_event_whose_commit_is_not_yet_flushed() {
    let Some(server) = Server::if_any().await else { return };
    let fixture = Captured::on(server.database(Vec::new()).await, testkit::kafka(), "").await;
    fixture.execute("alter system set wal_writer_delay = '10s'").await;
    fixture.execute("select pg_reload_conf()").await;
    fixture.published().await;
    fixture.execute(&format!("set local synchronous_commit = off; {INSERT}")).await;

    assert!(fixture.brewctl("accept-gap --from-now --why test").await.contains("skipped the unread WAL"));

    fixture.insert(1, &["a"]).await;
    assert_eq!(fixture.published().await, "a=1");
}

#[tokio::test]
async fn second_takeover_is_a_gap() {
    let fixture = Captured::new("").await;
    fixture.published().await;
    fixture.insert(1, &["a"]).await;

    fixture.execute("delete from brew.outbox_stream").await;
    fixture.command("migrate").await.unwrap();
    assert!(fixture.command("doctor").await.unwrap_err().contains("was deleted"));

    fixture.until_released().await;
    assert_eq!(fixture.published().await, "a=1");
    assert!(fixture.brewctl("accept-gap --why test").await.contains("was deleted"));
}

#[tokio::test]
async fn stream_works_in_a_read_only_database_after_the_fix_that_doctor_prints() {
    let mut fixture = Captured::new("").await;
    let name = fixture.database.name().to_owned();
    fixture.execute(&format!("create role {name} login superuser password 'p'")).await;
    fixture.application.url += &format!("&user={name}&password=p");
    fixture.published().await;
    fixture.insert(1, &["a"]).await;
    fixture.execute(&format!("alter database {name} set default_transaction_read_only = on")).await;

    let report = fixture.command("doctor").await.unwrap_err();
    let fix = report.lines().find_map(|line| line.split_once("login, run: ")).expect(&report).1;
    let login = format!("{}?user={name}&password=p", fixture.database.url);
    assert!(testkit::run_to_end("psql", &[&login, "-c", fix], &[]).await.status.success());

    assert_eq!(fixture.published().await, "a=1");
}

#[tokio::test]
async fn leader_keeps_its_lock_while_an_unprivileged_role_is_the_first_waiter() {
    const LOCK: &str = "select pg_advisory_lock(hashtext('brew_connector'), hashtext(current_database()))";
    const WAITERS: &str = "(select count(*) from pg_stat_activity
                             where wait_event = 'advisory' and datname = current_database())";
    let fixture = Captured::new("").await;
    let name = fixture.database.name();
    let _publisher = fixture.publisher(&[]);
    fixture.until_confirmed().await;
    fixture.execute(&format!("{CHANGE_OWNER}; create role {name} login password 'p'")).await;
    fixture.until_confirmed().await;

    let outsider = format!("{}?user={name}&password=p", fixture.database.url);
    let mut waiters = Vec::new();
    for url in [&outsider, &fixture.database.url] {
        waiters.push(testkit::Service::start("psql", &[url, "-c", LOCK], &[]));
        fixture.until_true(&format!("{WAITERS} = {}", waiters.len())).await;
    }

    // The leader checks for waiters after each confirmation.
    for _ in 0..3 {
        fixture.until_confirmed().await;
    }
    assert_eq!(fixture.database.number(&format!("select {WAITERS}")).await, 2);
}

#[tokio::test]
async fn new_row_filter_is_reported_until_its_table_is_accepted_by_name() {
    let fixture = Captured::new(PUBLISH_ONE_TABLE).await;
    // Postgres 14 has no row filters.
    if fixture.database.number("select current_setting('server_version_num')::bigint").await < 150_000 {
        return;
    }
    fixture.published().await;

    for (number, omitted) in [(1, "b"), (2, "c")] {
        let filter = format!("aggregateid <> '{omitted}'");
        fixture
            .execute(&format!("alter publication dbz_publication set table outbox where ({filter})"))
            .await;
        fixture.insert(number, &["a", omitted]).await;
        fixture.published().await;

        let refusal = fixture.brewctl("accept-gap --why test").await;
        assert!(refusal.contains("--table public.outbox") && !refusal.contains("accepted:"), "{refusal}");
        let report = fixture.command("doctor").await.unwrap_err();
        assert!(report.contains("row filter on the table public.outbox"), "{report}");

        assert!(fixture.brewctl("accept-gap --why test --table public.outbox").await.starts_with("accepted"));
        fixture.published().await;
        assert!(fixture.command("doctor").await.unwrap().contains("row filter"));
    }
    assert_eq!(fixture.published().await, "a=1 a=2");

    // The check for filters must not wait behind a VACUUM FULL.
    let maintenance = fixture.database.client().await;
    maintenance.batch_execute("begin; lock outbox").await.unwrap();
    assert!(fixture.brewctl("accept-gap --why test").await.starts_with("the stream has no gap"));
}
