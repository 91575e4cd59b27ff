//! Publishing from a locked-down database: serializable isolation, no superuser, no EXECUTE for PUBLIC, and unusual
//! session defaults.

use testkit::{TestDatabase, run_to_end};

use crate::{
    common::{PROGRAM, Stage, terminate},
    support::{OLD_TABLE, first_fix, outbox_with_rows, run},
};

const DEFAULTS: [&str; 8] = [
    "default_transaction_isolation = serializable",
    "datestyle = 'SQL, DMY'",
    // This time zone does not survive a round trip through text: Postgres prints it as IST, but parses IST as Israel
    // Standard Time.
    "timezone = 'Asia/Kolkata'",
    "quote_all_identifiers = on",
    "standard_conforming_strings = off",
    "bytea_output = escape",
    "lock_timeout = 1",
    "idle_session_timeout = '2s'",
];

struct Hardened {
    /// The fixture. Its `database` connects as the superuser, unlike `owner` and `writer`.
    stage: Stage,
    owner: TestDatabase,
    writer: TestDatabase,
}

impl Hardened {
    /// Creates the roles and a database without tables.
    async fn new() -> Self {
        let (database, kafka) = (testkit::database(Vec::new()).await, testkit::kafka());
        let name = database.name();
        let mut setup = format!(
            "create role {name} login replication password 'p';
             create role {name}_writer login password 'p';
             alter database {name} owner to {name};
             alter default privileges for role {name} revoke execute on functions from public;
             alter role {name}_writer set default_transaction_isolation = serializable;"
        );
        setup.extend(DEFAULTS.map(|setting| format!("alter role {name} set {setting};")));
        database.execute(&setup).await;
        let login = |role: &str| TestDatabase { url: format!("{}?user={role}&password=p", database.url) };
        let (owner, writer) = (login(name), login(&format!("{name}_writer")));
        let topic = testkit::topic(&kafka, None).await;
        Self { stage: Stage { database, kafka, topic, delivery: "at-least-once", cdc: false }, owner, writer }
    }

    fn as_owner(&self) -> [(&str, &str); 2] {
        [("BREW__SOURCES__SHOP__URL", &self.owner.url), ("BREW__UPKEEP__ENABLED", "true")]
    }

    fn writer_role(&self) -> String {
        format!("{}_writer", self.stage.database.name())
    }

    fn insert(&self) -> String {
        let payload = "to_jsonb(repeat('x', 3000))";
        format!(
            "insert into outbox (aggregate_id, topic, payload) values ('a', '{}', {payload})",
            self.stage.topic
        )
    }
}

#[tokio::test]
async fn writer_with_only_the_documented_grants_gets_its_events_published_in_every_mode() {
    let mut blocks = include_str!("../../../../docs/operations/privileges.md").split("```");
    let grants =
        blocks.find_map(|block| block.strip_prefix("sql").filter(|sql| sql.contains("grant"))).unwrap();
    for (delivery, mode) in
        [("at-least-once", "polling"), ("exactly-once", "polling"), ("at-least-once", "cdc")]
    {
        let mut hardened = Hardened::new().await;
        hardened.stage.delivery = delivery;
        let Hardened { stage, owner, writer } = &hardened;
        let name = stage.database.name().replace('_', "-");
        testkit::progress_topic(&stage.kafka, &name).await;
        for step in [&format!("migrate --inbox --name {name}"), "setup-cdc"] {
            run(&owner.url, step).await.unwrap();
        }
        stage.database.execute(&grants.replace("ratings", &hardened.writer_role())).await;
        stage
            .database
            .execute(&format!("update outbox_control set binary_payloads = true, mode = '{mode}'"))
            .await;
        stage.database.drop_days().await;

        let publishers = [stage.publisher(&hardened.as_owner()), stage.publisher(&hardened.as_owner())];
        let (topic, client) = (&stage.topic, writer.client().await);
        let events = format!(
            "begin isolation level serializable; select outbox_lock_all_aggregates(); {};
             select outbox_append('a', '{topic}', '1'); select outbox_append_bytes('b', '{topic}', 'x'); commit",
            hardened.insert()
        );
        let mut written = 0;
        testkit::until("today's partition", async || {
            client.batch_execute(&events).await.unwrap();
            written += 3;
            (written >= 60 && stage.number("select count(*) from outbox_default").await == 0).then_some(())
        })
        .await;
        assert_eq!(stage.finish(publishers).await.ids.len(), written, "{delivery}, {mode}");
        stage.doctor(&hardened.as_owner()).await.unwrap();
    }
}

#[tokio::test]
async fn existing_writer_can_still_insert_without_new_grants_after_its_table_is_adopted() {
    let hardened = Hardened::new().await;
    let Hardened { stage, owner, writer } = &hardened;
    let role = hardened.writer_role();
    let old = format!("{OLD_TABLE} grant insert on outbox to {role}; grant usage on outbox_id_seq to {role}");
    owner.execute(&old).await;
    writer.execute(&hardened.insert()).await;
    assert!(
        run(&owner.url, "migrate --adopt --writers-lock-first --dry-run").await.unwrap().contains("nextval")
    );
    run(&owner.url, "migrate --adopt --writers-lock-first").await.unwrap();
    writer.execute(&hardened.insert()).await;
    stage.drain_with(&hardened.as_owner()).await;
    assert_eq!(stage.assert_delivered().await.ids.len(), 2);
}

/// Publishing starts after the test applies the fix that `doctor` prints.
#[tokio::test]
async fn publisher_refuses_to_publish_while_row_level_security_applies_to_its_role() {
    let tenant_policy = "alter table outbox force row level security;
                         create policy tenant on outbox using (id % 2 = 0)";
    for (policy, cdc) in [(tenant_policy, false), (tenant_policy, true), ("", false)] {
        let hardened = Hardened::new().await;
        let Hardened { stage, owner, writer } = &hardened;
        for step in ["migrate", "setup-cdc"] {
            run(&owner.url, step).await.unwrap();
        }
        if cdc {
            testkit::stream(&stage.database).await;
        }
        // Row-level security applies to a table's owner only if it is forced. The test case with an empty `policy` does
        // not force it. That case therefore publishes as the writer role instead of the owner.
        let url = if policy.is_empty() { &writer.url } else { &owner.url };
        let role = hardened.writer_role();
        let secure = format!(
            "grant all on all tables in schema public to {role}; grant all on outbox_id_seq to {role};
             alter table outbox enable row level security; {policy}"
        );
        stage.database.execute(&secure).await;
        stage.append(20, 3).await;

        let login = [("BREW__SOURCES__SHOP__URL", url.as_str())];
        assert!(stage.doctor(&login).await.unwrap_err().contains("row-level security"));
        let publisher = stage.publisher_that_reports("row-level security", &login).await;
        assert_eq!(stage.pending().await, 20);
        stage.database.execute(&first_fix(url).await).await;
        stage.until_published().await;
        terminate(publisher).await;
        stage.assert_delivered().await;
    }
}

/// docs/operations/privileges.md lists the privileges that a publisher needs if partition maintenance is off. The
/// publisher's role has no others. These privileges must also suffice to park a row and to hold back the later rows of
/// its aggregate.
#[tokio::test]
async fn publisher_with_minimal_privileges_can_publish_rows_and_park_an_oversized_row() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = outbox_with_rows("shop", &topic, 20).await;
    let (server, name) = database.url.rsplit_once('/').unwrap();
    let role = format!("publisher_{name}");
    let grants = format!(
        "create role {role} login password 'brew';
         grant select on seaql_migrations, outbox_id_seq to {role};
         do $$ declare one regclass; begin
            for one in select oid from pg_class where relname like 'outbox%' and relkind in ('r', 'p') loop
                execute format('grant select, insert, update, delete on %s to {role}', one);
            end loop; end $$;
         insert into outbox (aggregate_id, topic, payload)
         select 'large', '{topic}', jsonb_build_object('text', repeat('x', case n when 1 then 5000 else 1 end))
           from generate_series(1, 3) n"
    );
    database.client().await.batch_execute(&grants).await.unwrap();
    let url = format!("postgres://{role}:brew@{}/{name}", server.split_once('@').unwrap().1);
    let settings = [
        ("BREW__SOURCES__SHOP__URL", url.as_str()),
        ("BREW__KAFKA__BROKERS", &kafka.brokers),
        ("BREW__KAFKA__MAX_MESSAGE_BYTES", "3000"),
        ("BREW__UPKEEP__ENABLED", "false"),
    ];
    for arguments in [["await-schema"], ["--exit-when-drained"]] {
        let run = run_to_end(PROGRAM, &arguments, &settings).await;
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    }
    assert_eq!(testkit::read(&topic).await.len(), 20);
    let parked_and_held = "select count(parked_at) * 10 + count(*) filter (where held) from outbox";
    assert_eq!(database.number(parked_and_held).await, 12);
}
