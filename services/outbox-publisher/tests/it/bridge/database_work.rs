//! Routine work on a bridged table or its database never stops the bridge silently, and gives no role more privileges.

use testkit::{Service, http_get, until};

use super::{BRIDGE_POLLED, Bridged, POLLED_TABLE, ids};
use crate::{common::PROGRAM, support::first_fix};

const INSERT: &str = "insert into events (key) values ('k')";
const BRIDGE_WITHOUT_DONE: &str = "bridge --table events --key key --topic topic --payload body --id id";

impl Bridged {
    /// Runs the command that ends `doctor`'s first fix, and checks that `doctor` then passes.
    async fn apply_fix(&self) {
        let fix = first_fix(&self.url).await;
        self.run(fix.rsplit_once("outbox-publisher ").expect(&fix).1).await.unwrap();
        self.run("doctor").await.unwrap();
    }
}

#[tokio::test]
async fn removing_the_bridge_of_a_renamed_table_leaves_the_bridge_of_its_successor() {
    for drops_old_table in [false, true] {
        let fixture = Bridged::new(POLLED_TABLE).await;
        fixture.run(BRIDGE_POLLED).await.unwrap();
        fixture.execute(&format!("alter table events rename to events_old; {POLLED_TABLE}")).await;
        fixture.run(BRIDGE_POLLED).await.unwrap();
        if drops_old_table {
            fixture.execute("drop table events_old").await;
        } else {
            fixture.run("bridge --table events_old --remove").await.unwrap();
        }
        fixture.execute(INSERT).await;
        assert!(fixture.run("doctor").await.unwrap().contains("public.events is active"));
        assert_eq!(ids(&fixture.drain().await), [1]);
    }
}

#[tokio::test]
async fn migrate_does_not_move_a_bridge_to_a_renamed_table_whose_successor_has_no_bridge() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    fixture.execute(&format!("alter table events rename to events_old; {POLLED_TABLE} {INSERT}")).await;
    fixture.run("migrate").await.unwrap();
    assert!(
        first_fix(&fixture.url)
            .await
            .ends_with("run: outbox-publisher bridge --table public.events --repair")
    );
    fixture.run("bridge --table public.events --repair").await.unwrap();
    fixture.apply_fix().await;
    assert_eq!(ids(&fixture.drain().await), [1]);
}

#[tokio::test]
async fn bridge_refuses_a_pending_condition_that_reads_the_time() {
    let is_due = "create function is_due(at timestamptz) returns boolean return at <= now();";
    let fixture = Bridged::new(&format!(
        "{POLLED_TABLE} alter table events add due timestamptz, add now text; {is_due}"
    ))
    .await;
    let with = |condition| {
        BRIDGE_POLLED.replace("'sent_at is null'", &format!("\"sent_at is null and {condition}\""))
    };
    for condition in
        ["due <= now()", "due < CURRENT_TIMESTAMP", "age(due) > '0'", "due < 'now'", "public.is_due(due)"]
    {
        let refusal = fixture.run(&with(condition)).await.unwrap_err();
        assert!(refusal.contains("--pending depends on the current time"), "{condition}: {refusal}");
    }
    fixture.run(&with("now is null and due > '2020-01-01' and key <> 'today'")).await.unwrap();

    fixture.execute(&is_due.replace("create", "create or replace").replace("at <= now()", "true")).await;
    fixture.run(&with("public.is_due(due)")).await.unwrap();
    fixture.execute(&is_due.replace("create", "create or replace")).await;
    assert!(fixture.run("doctor").await.unwrap_err().contains("depends on the current time"));
}

#[tokio::test]
async fn doctor_reports_source_rows_that_stay_pending() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    fixture.execute("insert into events (key, sent_at) values ('k', now())").await;
    fixture.execute("update events set sent_at = null").await;
    assert!(fixture.run("doctor").await.unwrap_err().contains("at least 1 row(s) that stay pending"));
    fixture.apply_fix().await;
    assert_eq!(ids(&fixture.drain().await), [1]);
}

#[tokio::test]
async fn role_with_only_usage_cannot_run_its_code_in_a_definer_function() {
    let fixture = Bridged::new(&format!("{POLLED_TABLE} {INSERT}")).await;
    fixture.run(BRIDGE_WITHOUT_DONE).await.unwrap();
    let role = fixture.database.name();
    let grants = format!(
        "create role {role} login password 'p'; grant usage on schema brew to {role};
         grant execute on all functions in schema brew to public"
    );
    fixture.execute(&grants).await;
    let outsider = testkit::TestDatabase { url: format!("{}?user={role}&password=p", fixture.database.url) };
    for change in ["", "alter schema brew rename to moved"] {
        fixture.execute(change).await;
        let client = outsider.client().await;
        client.batch_execute(include_str!("../../administration/trap.sql")).await.unwrap();
        let has_escalated: bool = client.query_one("select pg_advisory_unlock(1)", &[]).await.unwrap().get(0);
        assert!(!has_escalated, "{change}");
    }
    assert_eq!(fixture.database.number("select count(*) from moved.outbox").await, 0);
}

#[tokio::test]
async fn bridge_command_runs_the_mapping_only_as_the_owner_of_the_table() {
    let fixture = Bridged::new(&format!("{POLLED_TABLE} {INSERT}")).await;
    let owner = fixture.database.name();
    let setup = format!(
        "create role {owner}; alter table events owner to {owner};
         create function is_owner() returns boolean language plpgsql as $$ begin
             assert current_user = '{owner}'; return true; end $$"
    );
    fixture.execute(&setup).await;
    let command = BRIDGE_POLLED.replace("'sent_at is null'", "'public.is_owner() and sent_at is null'");
    fixture.run(&command).await.unwrap();
    fixture.run("doctor").await.unwrap();
    assert_eq!(ids(&fixture.drain().await), [1]);
}

#[tokio::test]
async fn migrate_repairs_a_bridge_after_changes_of_owners_privileges_and_the_schema() {
    for (change, schema) in [
        ("reassign owned by OLD to NEW", "brew"),
        ("revoke all on brew.outbox from OLD", "brew"),
        ("alter schema brew rename to moved", "moved"),
        ("alter table events disable trigger all; alter table events enable trigger all", "brew"),
    ] {
        let mut fixture = Bridged::new(POLLED_TABLE).await;
        let name = fixture.database.name().to_owned();
        let with_roles =
            |sql: &str| sql.replace("OLD", &format!("{name}_old")).replace("NEW", &format!("{name}_new"));
        fixture
            .execute(&with_roles("create role OLD; create role NEW; alter table events owner to OLD"))
            .await;
        fixture.run(BRIDGE_POLLED).await.unwrap();
        fixture.execute(&with_roles(change)).await;
        fixture.url = format!("{}?schema={schema}", fixture.database.url);
        fixture.apply_fix().await;
        fixture.execute(INSERT).await;
        assert_eq!(ids(&fixture.drain().await), [1], "{change}");
    }
}

#[tokio::test]
async fn writer_whose_snapshot_is_older_than_the_bridge_can_commit() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    let writer = fixture.database.client().await;
    writer.batch_execute("begin isolation level repeatable read; select 1").await.unwrap();
    fixture.run(BRIDGE_POLLED).await.unwrap();
    writer.batch_execute(&format!("{INSERT}; commit")).await.unwrap();
    assert_eq!(
        fixture.database.number("select count(*) from brew.outbox where topic <> '(unmapped)'").await,
        1
    );
}

#[tokio::test]
async fn running_publisher_reports_a_bridged_table_that_was_recreated() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    fixture.run(BRIDGE_WITHOUT_DONE).await.unwrap();
    let admin = testkit::free_address();
    let brokers = testkit::kafka().brokers;
    let settings = [
        ("DATABASE_URL", fixture.url.as_str()),
        ("KAFKA_BROKERS", &brokers),
        ("BREW__ADMIN__ADDRESS", &admin),
    ];
    let _publisher = Service::start(PROGRAM, &[], &settings);
    let page_has = async |path, text| {
        until(text, async || http_get(&admin, path).await.filter(|page| page.contains(text))).await
    };
    page_has("/readyz", "200 OK").await;
    fixture.execute(&format!("drop table events; {POLLED_TABLE}")).await;
    page_has("/metrics", "brew_outbox_drift_problems{source=\"default\"} 1").await;
    assert!(http_get(&admin, "/readyz").await.unwrap().contains("200 OK"));
    assert!(fixture.run("doctor").await.unwrap_err().contains("cannot be recovered"));
    fixture.apply_fix().await;
}

/// The statements are those with which `pg_dump` starts a script, and `pg_restore` starts a session.
#[tokio::test]
async fn data_only_restore_of_a_bridged_table_publishes_nothing_again() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    fixture.run(BRIDGE_WITHOUT_DONE).await.unwrap();
    fixture.execute(INSERT).await;
    let restore = "
        delete from events; set session_replication_role = replica;
        select pg_catalog.set_config('search_path', '', false); set check_function_bodies = false;
        insert into public.events (id, key) values (1, 'k')";
    fixture.execute(restore).await;
    let not_a_restore = "
        set session_replication_role = replica; set search_path = ''; set check_function_bodies = false;
        insert into public.events (key) values ('k')";
    fixture.execute(not_a_restore).await;
    assert_eq!(ids(&fixture.drain().await), [1, 2]);
}

#[tokio::test]
async fn bridge_refuses_a_done_that_fails_in_a_trigger_of_the_table() {
    let audit = "
        create table audit (id integer not null);
        create function audit() returns trigger language plpgsql
            as 'begin insert into audit values (new.id); return new; end';
        create trigger audit before update on events for each row execute function audit()";
    let fixture = Bridged::new(&format!("{POLLED_TABLE} {audit}")).await;
    let refusal = fixture.run(BRIDGE_POLLED).await.unwrap_err();
    assert!(refusal.contains("--done fails in a trigger") && refusal.contains("\"audit\""), "{refusal}");
    let history = "
        alter function audit set search_path = public; create table events_history ();
        create function history() returns trigger language plpgsql as $$ begin
            execute format('insert into %I.%I default values', tg_table_schema, tg_table_name || '_history');
            return new; end $$;
        create trigger a_history before update on events for each row execute function history()";
    fixture.execute(history).await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    fixture.execute(INSERT).await;
    assert_eq!(fixture.database.number("select count(*) from audit").await, 1);
}

#[tokio::test]
async fn bridge_of_a_renamed_tenant_ignores_the_table_of_the_tenant_that_took_its_name() {
    let create_table = format!("set search_path = brew; {POLLED_TABLE}");
    let mut fixture = Bridged::new(&format!("create schema brew; {create_table}")).await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    fixture.execute(&format!("alter schema brew rename to moved; create schema brew; {create_table}")).await;
    fixture.url = format!("{}?schema=moved", fixture.database.url);
    assert!(
        fixture.run("bridge --table brew.events --repair").await.unwrap_err().contains("no stored mapping")
    );
    fixture.apply_fix().await;
    fixture
        .execute(
            "insert into brew.events (id, key) values (7, 'k'); insert into moved.events (key) values ('k')",
        )
        .await;
    assert_eq!(ids(&fixture.drain().await), [1]);
}

#[tokio::test]
async fn bridge_of_a_renamed_table_leaves_rows_alone_that_are_not_pending() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    fixture.run(&BRIDGE_POLLED.replace("'sent_at = now()'", "delete")).await.unwrap();
    let writes = "alter table events rename to journal;
                  insert into journal (key, sent_at) values ('k', now()), ('k', null)";
    fixture.execute(writes).await;
    fixture.apply_fix().await;
    assert_eq!(fixture.database.number("select sum(id) from journal").await, 1);
    assert_eq!(ids(&fixture.drain().await), [2]);
}

#[tokio::test]
async fn migrate_grants_nothing_for_a_bridge_that_its_owner_could_have_forged() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    let role = fixture.database.name();
    fixture.execute(&format!("create role {role}; alter table events owner to {role}")).await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    fixture
        .execute(&format!("revoke all on brew.outbox from {role}; grant create on schema brew to {role}"))
        .await;
    fixture.run("migrate").await.unwrap();
    let can_insert =
        format!("select has_table_privilege('{role}', 'brew.outbox', 'insert')::integer::bigint");
    assert_eq!(fixture.database.number(&can_insert).await, 0);
    fixture.apply_fix().await;
}

#[tokio::test]
async fn migrate_gives_no_privileges_to_functions_that_another_role_planted() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    let role = fixture.database.name();
    let plant = format!(
        "create role {role}; grant usage, create on schema brew to {role};
         create function secret() returns integer return 1; revoke all on function secret from public;
         drop trigger brew_bridge_replica on events;
         set role {role};
         create function brew.outbox_append(integer) returns integer return public.secret();
         do $$ begin
             execute format('create function %s_trial() returns integer security definer return 1',
                            (select tgfoid::regproc from pg_trigger where tgname = 'brew_bridge'));
         end $$"
    );
    fixture.execute(&plant).await;
    assert!(fixture.run("migrate").await.unwrap().contains("repaired the bridge"));
    let planted = format!("select count(*) from pg_proc where proowner = '{role}'::regrole");
    assert_eq!(fixture.database.number(&planted).await, 2);
    let can_call = format!("select count(*) where has_function_privilege('{role}', 'secret()', 'execute')");
    assert_eq!(fixture.database.number(&can_call).await, 0);
}

#[tokio::test]
async fn writers_commit_after_a_schema_that_they_cannot_use_takes_the_name_of_the_outbox() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    let role = fixture.database.name();
    fixture.execute(&format!("create role {role}; alter table events owner to {role}")).await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    fixture.execute("alter schema brew rename to moved; create schema brew").await;
    fixture.execute(INSERT).await;
    assert_eq!(
        fixture.database.number("select count(*) from moved.outbox where topic <> '(unmapped)'").await,
        1
    );
}

#[tokio::test]
async fn replaced_table_is_reported_after_a_rename_of_the_outbox_schema() {
    let mut fixture = Bridged::new(POLLED_TABLE).await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    let change = "alter schema brew rename to moved; alter table events rename to events_old";
    fixture.execute(&format!("{change}; {POLLED_TABLE}")).await;
    fixture.url = format!("{}?schema=moved", fixture.database.url);
    fixture.run("migrate").await.unwrap();
    assert!(fixture.run("doctor").await.unwrap_err().contains("the new public.events has no bridge"));
}

#[tokio::test]
async fn doctor_reports_row_security_that_refuses_the_rows_of_a_bridge() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    let role = fixture.database.name();
    fixture.execute(&format!("create role {role}; alter table events owner to {role}")).await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    fixture.execute("alter table brew.outbox enable row level security").await;
    assert!(fixture.run("doctor").await.unwrap_err().contains("row-level security on the outbox"));
    let useless = "create policy other on brew.outbox to pg_monitor using (true);
                   create policy narrow on brew.outbox as restrictive using (true)";
    fixture.execute(useless).await;
    assert!(fixture.run("doctor").await.unwrap_err().contains("row-level security on the outbox"));
    fixture
        .execute(&format!("create policy bridge on brew.outbox for insert to {role} with check (true)"))
        .await;
    fixture.run("doctor").await.unwrap();
    fixture.execute(INSERT).await;
    assert_eq!(ids(&fixture.drain().await), [1]);
}

#[tokio::test]
async fn migrate_does_not_give_a_planted_definer_function_to_the_owner_of_the_outbox() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    fixture.run("migrate").await.unwrap();
    let role = fixture.database.name();
    let plant = format!(
        "create role {role}; grant usage, create on schema brew to {role}; set role {role};
         create function brew.outbox_binary_enabled(text) returns integer security definer return 1"
    );
    fixture.execute(&plant).await;
    fixture.run("migrate").await.unwrap();
    let planted = format!("select count(*) from pg_proc where proowner = '{role}'::regrole");
    assert_eq!(fixture.database.number(&planted).await, 1);
}

#[tokio::test]
async fn migrate_does_not_run_a_mapping_as_a_new_owner_with_more_privileges() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    let role = fixture.database.name();
    fixture.execute(&format!("create role {role}; alter table events owner to {role}")).await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    fixture.execute("alter table events owner to current_user").await;
    fixture.run("migrate").await.unwrap();
    let moved =
        format!("select count(*) from pg_proc where proname ~ '^bridge_' and proowner <> '{role}'::regrole");
    assert_eq!(fixture.database.number(&moved).await, 0);
    fixture.apply_fix().await;
    fixture.execute(INSERT).await;
    assert_eq!(ids(&fixture.drain().await), [1]);
}

#[tokio::test]
async fn migrate_does_not_hide_that_a_disabled_trigger_has_missed_rows() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    fixture
        .execute(&format!(
            "alter table events disable trigger all; {INSERT}; alter table events enable trigger all"
        ))
        .await;
    let migrated = fixture.run("migrate").await.unwrap();
    assert!(migrated.contains("1 difference(s) remain"), "{migrated}");
    fixture.apply_fix().await;
    assert_eq!(ids(&fixture.drain().await), [1]);
}
