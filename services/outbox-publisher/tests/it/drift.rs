//! The drift check compares the outbox and the inbox with their expected definitions.

use testkit::{TestDatabase, http_get, until};

use crate::{common::Stage, support::run};

async fn outbox_and_inbox() -> TestDatabase {
    testkit::database([outbox::migrations("shop"), inbox::migrations()].concat()).await
}

#[tokio::test]
async fn doctor_names_each_changed_definition_and_migrate_restores_it() {
    let database = outbox_and_inbox().await;
    let installed = database.outbox_definitions().await;
    let role = database.name();
    database.execute(&format!("create role {role}")).await;
    let no_helper = format!(
        "grant execute on function outbox_append to {role}; revoke all on function outbox_schema from public"
    );
    for (change, named) in [
        (
            "create or replace function outbox_recall_waiting() returns trigger language plpgsql
                 set search_path = pg_catalog, pg_temp as 'begin return old; end'",
            "function outbox_recall_waiting differs",
        ),
        ("alter function outbox_append set search_path = other", "function outbox_append differs"),
        ("alter function outbox_append_in security definer", "function outbox_append_in differs"),
        ("alter function inbox_accept_in reset search_path", "function inbox_accept_in differs"),
        (
            &format!("alter function outbox_binary_enabled owner to {role}"),
            "which cannot read outbox_control",
        ),
        (&format!("alter function inbox_follow_up_salt owner to {role}"), "which cannot read inbox_replays"),
        (&no_helper, "function outbox_schema cannot be executed"),
        ("revoke all on function inbox_stop_reason from public", "inbox_stop_reason cannot be executed"),
        ("drop table inbox_replays", "missing: table inbox_replays"),
        (
            "alter table outbox_blocked disable trigger all",
            "trigger outbox_blocked.outbox_recall_waiting differs",
        ),
        ("alter table outbox alter id set default nextval('outbox_id_seq')", "column outbox.id differs"),
        ("alter table outbox alter published_at set default now()", "column outbox.published_at has a default"),
        ("alter table outbox_control alter mode drop not null", "column outbox_control.mode differs"),
        ("alter table outbox_blocked rename to blocked", "table outbox_blocked was renamed to blocked"),
        ("alter table processed_outbox_ids rename to seen", "table processed_outbox_ids was renamed to seen"),
        ("alter table processed_outbox_ids set unlogged", "table processed_outbox_ids differs"),
        (
            "alter table processed_outbox_ids drop constraint processed_outbox_ids_pkey",
            "missing: primary key",
        ),
        ("alter table outbox alter source drop not null", "column outbox.source differs"),
        (
            "create schema other; create sequence other.outbox_id_seq; alter table outbox alter id
                 set default case when pg_current_xact_id() is not null then nextval('other.outbox_id_seq') end",
            "column outbox.id differs",
        ),
        ("drop table inbox_waiting", "missing: table inbox_waiting"),
        ("drop table inbox_offsets", "missing: table inbox_offsets"),
        ("alter sequence outbox_id_seq cache 20", "sequence outbox_id_seq differs"),
    ] {
        database.execute(change).await;
        let report = run(&database.url, "doctor").await.expect_err(change);
        assert!(
            report.contains(named) && report.contains(" outbox-publisher migrate"),
            "{change}: {report}"
        );
        assert!(run(&database.url, "migrate").await.unwrap().contains("repaired: "), "{change}");
        run(&database.url, "doctor").await.expect(change);
    }
    database.execute("drop schema other cascade").await;
    assert_eq!(database.outbox_definitions().await, installed);
}

#[tokio::test]
async fn doctor_reports_changes_that_migrate_cannot_undo() {
    for (change, named) in [
        (
            "alter table outbox alter payload drop not null; alter table outbox_blocked alter topic type varchar(9)",
            "varying(9)",
        ),
        ("alter table outbox rename event_type to kind", "missing: column outbox.event_type"),
        ("alter table outbox add tenant text not null", "column outbox.tenant needs a value"),
    ] {
        let database = outbox_and_inbox().await;
        database.execute(change).await;
        assert!(run(&database.url, "migrate").await.unwrap_err().contains("undo the change"), "{change}");
        let report = run(&database.url, "doctor").await.unwrap_err();
        assert!(report.contains(named) && report.contains("undo the change"), "{report}");
    }
}

#[tokio::test]
async fn migrate_and_its_script_fail_and_change_nothing_if_the_outbox_lacks_a_column() {
    let database = testkit::database(outbox::migrations("shop")).await;
    database.execute("alter table outbox drop headers cascade").await;

    let refusal = run(&database.url, "migrate --inbox").await.unwrap_err();
    assert!(refusal.contains("column outbox.headers is missing"), "{refusal}");
    let script = run(&database.url, "migrate --sql --inbox").await.unwrap();
    let refusal = database.client().await.batch_execute(&script).await.unwrap_err();
    assert!(refusal.as_db_error().unwrap().message().contains("column outbox.headers is missing"));

    assert_eq!(database.number("select count(to_regclass('processed_outbox_ids'))").await, 0);
}

/// `migrate` must not start a repair either, because a repair locks the outbox and resets its watermark.
#[tokio::test]
async fn objects_of_the_application_and_of_a_later_release_are_no_drift() {
    for change in [
        "create index on outbox (topic); grant all on outbox to public; alter table outbox add note text;
         create function outbox_alter(one text, other text) returns text return one;
         create trigger own before update on outbox for each row execute function suppress_redundant_updates_trigger()",
        "insert into seaql_migrations values ('outbox_0999_later', 0); alter function outbox_append set jit = off",
    ] {
        let database = outbox_and_inbox().await;
        database.execute(change).await;
        assert!(!run(&database.url, "doctor").await.unwrap().contains("warning"), "{change}");
        // Run the script with the database's unusual time zone, as a migration tool would.
        let script = run(&database.url, "migrate --sql --inbox").await.unwrap();
        database.execute(&format!("set timezone = 'Asia/Tokyo'; set datestyle = German; {script}")).await;
        assert_eq!(database.number("select life from outbox_bound").await, 0, "{change}");
    }
}

#[tokio::test]
async fn missing_index_is_only_a_warning() {
    let database = outbox_and_inbox().await;
    database.execute("drop index outbox_parked").await;
    assert!(run(&database.url, "doctor").await.unwrap().contains("index outbox_parked is missing"));
}

#[tokio::test]
async fn running_publisher_reports_drift_and_stays_ready() {
    let stage = Stage::polling(testkit::kafka()).await;
    stage.database.execute("alter table outbox_blocked disable trigger all").await;
    let admin = testkit::free_address();
    let _publisher = stage.publisher(&[("BREW__ADMIN__ADDRESS", &admin)]);
    let page_has = async |path, text| {
        until(text, async || http_get(&admin, path).await.filter(|page| page.contains(text))).await
    };
    page_has("/metrics", "brew_outbox_drift_problems{source=\"shop\"} 1").await;
    page_has("/readyz", "200 OK").await;
    run(&stage.database.url, "migrate").await.unwrap();
    page_has("/metrics", "brew_outbox_drift_problems{source=\"shop\"} 0").await;
}

#[tokio::test]
async fn migrate_keeps_new_events_behind_pending_ones_after_the_sequence_was_reset() {
    let stage = Stage::polling(testkit::kafka()).await;
    let append = |from: u32| {
        format!(
            "select outbox_append('a', '{}', to_jsonb(n)) from generate_series({from}, {from} + 3) n",
            stage.topic
        )
    };
    stage.database.execute(&format!("select setval('outbox_id_seq', 2); {}", append(1))).await;
    stage.database.execute(&format!("alter sequence outbox_id_seq restart; {}", append(5))).await;
    assert!(stage.doctor(&[]).await.unwrap_err().contains("is behind the stored ids"));
    run(&stage.database.url, "migrate").await.unwrap();
    stage.drain().await;
    let sent: Vec<u8> =
        testkit::read(&stage.topic).await.into_iter().flat_map(|record| record.payload).collect();
    assert_eq!(sent, b"12345678");
}

#[tokio::test]
async fn migrate_does_not_replace_a_moved_inbox_with_an_empty_one() {
    let database = outbox_and_inbox().await;
    database.execute("create schema archive; alter table processed_outbox_ids set schema archive").await;
    assert!(run(&database.url, "doctor").await.unwrap_err().contains("applied again"));
    assert!(
        run(&database.url, "migrate").await.unwrap_err().contains("moved to archive.processed_outbox_ids")
    );
}
