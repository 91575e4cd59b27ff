//! Routine work on an outbox's database: renames, copies, separate roles and locks. `make test-operations` combines
//! such work with every kind of installation.

use std::time::Duration;

use testkit::{Service, TestDatabase, http_get, until};

use crate::{
    common::PROGRAM,
    support::{first_fix, run},
};

const MAINTENANCE: outbox::maintenance::MaintenanceOptions = outbox::maintenance::MaintenanceOptions {
    days_ahead: 3,
    retention: None,
    lock_timeout: Duration::from_secs(30),
    max_lock_timeout: Duration::ZERO,
    utc_hour: None,
    statement_timeout: Duration::from_secs(30),
};

/// Creates `schemas`, and runs `migrate` with `options` on the pattern `t_*`. Returns the pattern's URL.
async fn add_tenants(database: &TestDatabase, schemas: &[&str], options: &str) -> String {
    let url = format!("{}?schema=t_*", database.url);
    database
        .execute(&schemas.iter().map(|schema| format!("create schema {schema};")).collect::<String>())
        .await;
    run(&url, format!("migrate {options}").trim()).await.unwrap();
    url
}

#[tokio::test]
async fn functions_of_a_renamed_schema_never_use_the_schema_that_took_its_name() {
    let database = testkit::database(Vec::new()).await;
    add_tenants(&database, &["t_a"], "--inbox").await;
    // One session makes all calls, because a pooled connection keeps the plans from before the rename.
    let writer = database.client().await;
    let call_all = |schema: &str| {
        format!(
            "update {schema}.outbox_control set binary_payloads = true;
             select {schema}.outbox_lock_all_aggregates(), {schema}.outbox_append('a', 't', '1'),
                    {schema}.outbox_append_bytes('a', 't', null), {schema}.inbox_accept('c', gen_random_uuid()::text),
                    {schema}.inbox_prune('c', '1 day');
             select {schema}.inbox_accept_batch('c', array[gen_random_uuid()::text])"
        )
    };
    writer.batch_execute(&call_all("t_a")).await.unwrap();
    database.execute("alter schema t_a rename to t_b").await;
    run(&format!("{}?schema=t_a", database.url), "migrate --inbox --name newcomer").await.unwrap();
    writer.batch_execute(&call_all("t_b")).await.unwrap();
    let unblock = "
        update t_b.outbox set held = true; select t_b.outbox_set_source('renamed');
        insert into t_b.outbox_blocked (aggregate_id, outbox_id, created_at, topic, reason)
        values ('a', 1, now(), 't', '');
        delete from t_b.outbox_blocked";
    writer.batch_execute(unblock).await.unwrap();

    for table in ["outbox", "processed_outbox_ids", "outbox_recalled"] {
        assert_eq!(database.number(&format!("select count(*) from t_a.{table}")).await, 0, "{table}");
        assert_eq!(database.number(&format!("select count(*) from t_b.{table}")).await, 4, "{table}");
    }
    let names = "select t_a.outbox_source_name() || ' ' || t_b.outbox_source_name()";
    assert_eq!(writer.query_one(names, &[]).await.unwrap().get::<_, &str>(0), "newcomer renamed");
}

#[tokio::test]
async fn append_fails_if_its_own_table_is_missing_although_public_has_an_outbox() {
    let database = testkit::database(outbox::migrations("shop")).await;
    add_tenants(&database, &["t_a"], "").await;
    database.execute("drop table t_a.outbox").await;
    assert!(database.client().await.batch_execute("select t_a.outbox_append('a', 't', '1')").await.is_err());
    assert_eq!(database.number("select count(*) from public.outbox").await, 0);
}

#[tokio::test]
async fn migrate_repairs_the_functions_of_a_schema_that_was_renamed_under_version_1_1() {
    let database = testkit::database(Vec::new()).await;
    let released = [&outbox::migrations("shop")[..22], &inbox::migrations()[..6]].concat();
    outbox::install::install(&database.client().await, &released, Some("old")).await.unwrap();
    database.execute("alter schema old rename to new").await;
    let url = format!("{}?schema=new", database.url);
    assert_eq!(first_fix(&url).await, "outbox-publisher migrate");
    run(&url, "migrate").await.unwrap();
    run(&url, "doctor").await.unwrap();
    database.execute("select new.outbox_append('a', 't', '1') where new.inbox_accept('c', 'id')").await;
    assert_eq!(database.number("select count(*) from new.outbox").await, 1);
}

#[tokio::test]
async fn tenants_get_distinct_names_and_doctor_reports_a_copied_name() {
    let names = "select count(distinct name)
                   from unnest(array[t_ö.outbox_source_name(), t_ü.outbox_source_name()]) name";
    for options in ["", "--name shop"] {
        let database = testkit::database(Vec::new()).await;
        let url = add_tenants(&database, &["t_ö", "t_ü"], options).await;
        assert_eq!(database.number(names).await, 2, "{options}");
        run(&url, "doctor").await.unwrap();

        database.execute("select t_ü.outbox_set_source(t_ö.outbox_source_name())").await;
        database.execute(&first_fix(&url).await).await;
        assert_eq!(database.number(names).await, 2, "{options}");
    }
}

#[tokio::test]
async fn jdbc_current_schema_is_a_search_path_unless_an_outbox_has_it_as_its_schema() {
    let outboxes =
        "select string_agg(relnamespace::regnamespace::text, ' ') from pg_class where relname = 'outbox'";
    for (existing, schema) in [(None, "app"), (Some("app,public"), "\"app,public\"")] {
        let database = testkit::database(Vec::new()).await;
        let client = database.client().await;
        if existing.is_some() {
            outbox::install::install(&client, &outbox::migrations("shop")[..22], existing).await.unwrap();
        }
        let url =
            format!("jdbc:{}?currentSchema=app,public", database.url.replacen("postgres:", "postgresql:", 1));
        database.execute(&run(&url, "migrate --sql").await.unwrap()).await;
        run(&url, "migrate").await.unwrap();
        assert_eq!(client.query_one(outboxes, &[]).await.unwrap().get::<_, &str>(0), schema);

        let topic = testkit::topic(&testkit::kafka(), None).await;
        database.execute(&format!("select {schema}.outbox_append('a', '{topic}', '1')")).await;
        run(&url, "doctor").await.unwrap();
        run(&url, "--exit-when-drained").await.unwrap();
        assert_eq!(testkit::read(&topic).await.len(), 1);
    }
}

#[tokio::test]
async fn migrate_grants_a_publisher_role_the_privileges_that_doctor_misses() {
    let database = testkit::database(Vec::new()).await;
    let name = database.name();
    let roles = format!(
        "create role {name}_owner login password 'p'; create role {name}_publisher login password 'p';
         grant create on database {name} to {name}_owner"
    );
    database.execute(&roles).await;
    let url_of = |role| format!("{}?schema=box&user={name}_{role}&password=p", database.url);
    run(&url_of("owner"), "migrate").await.unwrap();
    let report = run(&url_of("publisher"), "doctor").await.unwrap_err();
    assert!(report.contains("lacks USAGE on the schema box") && !report.contains("?schema="), "{report}");

    let fix = first_fix(&url_of("publisher")).await;
    let command = fix.split_once("run: outbox-publisher ").unwrap().1;
    // Even a superuser must not take the outbox from an owner who would lose access to it.
    let refusal = run(&format!("{}?schema=box", database.url), command).await.unwrap_err();
    database.execute(refusal.split_once("first run: ").expect(&refusal).1.lines().next().unwrap()).await;
    database.execute(&run(&url_of("owner"), &format!("{command} --sql")).await.unwrap()).await;
    run(&url_of("owner"), command).await.unwrap();
    assert!(!run(&url_of("publisher"), "doctor").await.unwrap().contains("warning"));
    let refusal = run(&url_of("owner"), "migrate --publisher-role nobody_has_this_name").await.unwrap_err();
    assert!(refusal.contains("--publisher-role: the role"), "{refusal}");

    let mut publisher = outbox::connection::connect_for_command(&url_of("publisher")).await.unwrap();
    assert_eq!(
        outbox::maintenance::maintain_partitions(&mut publisher, MAINTENANCE).await.unwrap().made.len(),
        1
    );
}

#[tokio::test]
async fn doctor_reports_a_publication_that_a_new_partition_would_break() {
    let database = testkit::database(outbox::migrations("shop")).await;
    database.execute("create publication move for all tables").await;
    let report = run(&database.url, "doctor").await.unwrap();
    assert!(
        report.contains("the publication move") && report.contains("publish_via_partition_root"),
        "{report}"
    );
    database.execute("alter publication move set (publish_via_partition_root = true)").await;
    assert!(!run(&database.url, "doctor").await.unwrap().contains("the publication move"));
}

/// The check of the outbox's status runs into the lock. The outbox must be ready as soon as its relay is.
#[tokio::test]
async fn locked_tenant_is_ready_again_without_waiting_for_the_next_status_check() {
    let database = testkit::database(Vec::new()).await;
    let url = add_tenants(&database, &["t_a", "t_b"], "").await;
    let admin = testkit::free_address();
    let brokers = testkit::kafka().brokers;
    let settings =
        [("DATABASE_URL", url.as_str()), ("KAFKA_BROKERS", &brokers), ("BREW__ADMIN__ADDRESS", &admin)];
    let _publisher = Service::start(PROGRAM, &[], &settings);
    until("readiness", async || http_get(&admin, "/readyz").await.filter(|page| page.contains("200 OK")))
        .await;

    let locker = database.client().await;
    locker.batch_execute("begin; lock table t_a.outbox_shard").await.unwrap();
    let observer = database.client().await;
    let waiting = "select from pg_stat_activity
                    where datname = current_database() and wait_event_type = 'Lock'
                      and query like '%outbox_shard having%'";
    for is_waiting in [true, false] {
        let has_state =
            async || (observer.query(waiting, &[]).await.unwrap().is_empty() != is_waiting).then_some(());
        until("the status check to meet the lock", has_state).await;
    }
    locker.batch_execute("commit").await.unwrap();
    let page = until("the relay", async || {
        http_get(&admin, "/readyz").await.filter(|page| !page.contains("relay of"))
    })
    .await;
    assert!(page.contains("200 OK"), "{page}");
}

#[tokio::test]
async fn doctor_shares_its_connections_among_tenants_and_prints_its_progress() {
    let database = testkit::database(Vec::new()).await;
    let schemas: Vec<_> = (0..26).map(|number| format!("t_{number}")).collect();
    let url = add_tenants(&database, &schemas.iter().map(String::as_str).collect::<Vec<_>>(), "").await;
    database.execute("alter table t_7.outbox alter published_at set default now()").await;
    let proxy = testkit::Proxy::start().await;

    let report = run(&proxy.url_for(&url), "doctor").await.unwrap_err();
    for expected in
        ["default/t_7: column outbox.published_at", "25 of 26 outboxes have no problem", "checked 25 of 26"]
    {
        assert!(report.contains(expected), "{report}");
    }
    assert!(proxy.connections() <= 5, "{}", proxy.connections());
}

#[tokio::test]
async fn partition_maintenance_moves_no_rows_that_a_subscriber_would_lose() {
    let database = testkit::database(outbox::migrations("shop")).await;
    let slot = database.name();
    database.drop_days().await;
    database.execute("select outbox_append('a', 't', '1')").await;
    database.execute("create publication move for all tables with (publish_via_partition_root = true)").await;
    let mut client = database.client().await;
    for (slot_change, rows_left) in [
        (format!("select pg_create_logical_replication_slot('{slot}', 'pgoutput')"), 1),
        (format!("select pg_drop_replication_slot('{slot}')"), 0),
    ] {
        database.execute(&slot_change).await;
        outbox::maintenance::maintain_partitions(&mut client, MAINTENANCE).await.unwrap();
        assert_eq!(database.number("select count(*) from outbox_default").await, rows_left);
    }
}
