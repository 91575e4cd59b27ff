//! Cases that need the matrix's servers, and assert more than its rule does.

use crate::site::Site;

/// From Postgres 16 on, a subscription writes as the table's owner, in a mode that forbids deferred triggers.
#[tokio::test]
async fn subscriber_replicates_a_bridged_table_and_appends_no_event_itself() {
    let mut site = Site::new(&[("SCHEMA", "box"), ("URL_SCHEMA", "box")]).await;
    let script = r#"
        as_owner outbox-publisher bridge --table app.events --key key --topic "'$TOPIC'" --payload body
        write() { sql "insert into app.events (key, body) values ('k', '1')"; }
        write
        start_green
        pg_dump --schema-only "$BLUE" | psql -X -v ON_ERROR_STOP=1 "$GREEN"
        sql 'create publication move for table app.events'
        green() { PORT=$OTHER_PORT sql "$1"; }
        green "create subscription move connection '$BLUE' publication move with (disable_on_error)"
        for rows in 1 2; do
            until [[ $(green 'select count(*) from app.events') -ge $rows ]]; do
                [[ $(green 'select subenabled from pg_subscription') == t ]] || { cat green.log; exit 1; }
            done
            write
        done
        [[ $(green 'select count(*) from box.outbox') == 0 ]]"#;
    site.run(script).await;
}

#[tokio::test]
async fn publisher_refuses_tenants_behind_a_pooler_that_ignores_their_schemas() {
    let mut site = Site::new(&[("URL_SCHEMA", "tenant_*")]).await;
    let address = testkit::free_address();
    let install = "
        sql 'create schema tenant_a; grant all on schema public, tenant_a to publisher'
        outbox-publisher migrate; URL_SCHEMA= as_role publisher outbox-publisher migrate; start_pooler";
    site.run(install).await;
    let doctor = site.try_run("outbox-publisher doctor").await;
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("a pooler has ignored"), "{doctor:?}");

    let url = site.publisher_url();
    let settings = [
        ("DATABASE_URL", &*url),
        ("KAFKA_BROKERS", site.get("KAFKA_BROKERS")),
        ("BREW__ADMIN__ADDRESS", &address),
    ];
    let _publisher = testkit::Service::start(env!("CARGO_BIN_EXE_outbox-publisher"), &[], &settings);
    let is_refused =
        |page: &String| page.contains("relay of default/tenant_a") && page.contains("a pooler has ignored");
    testkit::until("the refusal", async || testkit::http_get(&address, "/readyz").await.filter(is_refused))
        .await;
}
