//! Tests in which the database URL has a schema pattern, such as `?schema=t_*`. Each matching schema belongs to one
//! tenant and has its own outbox.

use testkit::{Service, TestDatabase, free_address, http_get, until};

use crate::{
    common::{PROGRAM, terminate},
    support::run,
};

const SESSIONS: &str = "
    select count(*) from pg_stat_activity where datname = current_database() and application_name = 'brew-relay'";

struct Tenants {
    database: TestDatabase,
    url: String,
    topic: String,
    admin: String,
}

impl Tenants {
    /// Creates the schemas `t_1` to `t_COUNT` with their outboxes.
    async fn new(count: usize) -> Self {
        let database = testkit::database(Vec::new()).await;
        let (url, topic) =
            (format!("{}?schema=t_*", database.url), testkit::topic(&testkit::kafka(), None).await);
        database.execute(&(1..=count).map(|n| format!("create schema t_{n};")).collect::<String>()).await;
        run(&url, "migrate").await.unwrap();
        Self { database, url, topic, admin: free_address() }
    }

    /// Starts a publisher with a limit of five connections. Four are reserved for other work, which leaves one for
    /// publishing.
    async fn publisher(&self) -> Service {
        self.publisher_with_connections("5").await
    }

    async fn publisher_with_connections(&self, limit: &str) -> Service {
        let settings = [
            ("DATABASE_URL", self.url.as_str()),
            ("KAFKA_BROKERS", &testkit::kafka().brokers),
            ("BREW__ADMIN__ADDRESS", &self.admin),
            ("BREW__RELAY__MAX_CONNECTIONS", limit),
        ];
        let publisher = Service::start(PROGRAM, &[], &settings);
        self.until_page_has("/readyz", "200 OK").await;
        publisher
    }

    async fn until_page_has(&self, path: &str, text: &str) {
        until(text, async || http_get(&self.admin, path).await.filter(|page| page.contains(text))).await;
    }

    fn append_sql(&self, schema: &str) -> String {
        format!("select {schema}.outbox_append('a', '{}', '{{}}')", self.topic)
    }

    async fn until_published(&self, schema: &str) {
        let pending = format!("select count(*) from {schema}.outbox where published_at is null");
        until(&pending, async || (self.database.number(&pending).await == 0).then_some(())).await;
    }

    async fn publish_one(&self, schema: &str) {
        self.database.execute(&self.append_sql(schema)).await;
        self.until_published(schema).await;
    }
}

#[tokio::test]
async fn running_publisher_detects_added_and_removed_tenant_schemas() {
    let tenants = Tenants::new(1).await;
    let publisher = tenants.publisher().await;
    tenants.publish_one("t_1").await;

    // `tx2` must not match the pattern `t_*`. It would match if `_` were treated as a LIKE wildcard.
    let odd = "\"t_\"\"Ö'\\\t-c role=x&\"";
    tenants.database.execute(&format!("create schema {odd}; create schema tx2")).await;
    run(&tenants.url, "migrate").await.unwrap();
    assert_eq!(tenants.database.number("select count(*) from pg_class where relname = 'outbox'").await, 2);
    tenants.publish_one(odd).await;
    tenants.until_page_has("/metrics", "brew_relay_published_total{source=\"default/t_1\"} 1").await;

    tenants.database.execute("drop table t_1.outbox_shard").await;
    tenants.until_page_has("/readyz", "of default/t_1").await;
    tenants.database.execute("drop schema t_1 cascade").await;
    tenants.until_page_has("/readyz", "200 OK").await;

    tenants.database.execute("create schema t_1").await;
    run(&tenants.url, "migrate").await.unwrap();
    tenants.publish_one("t_1").await;
    terminate(publisher).await;
    let records = testkit::read(&tenants.topic).await;
    let sources: Vec<_> = records.iter().map(|record| record.header("outbox-source").unwrap()).collect();
    assert_eq!((sources.len(), sources[0], sources[2]), (3, "default-t-1", "default-t-1"));
}

/// One outbox lacks a table, two are locked, and one has a large backlog. The publisher must also stay within its
/// connection limit.
#[tokio::test]
async fn a_problem_in_one_tenant_outbox_does_not_stop_the_other_outboxes() {
    let tenants = Tenants::new(8).await;
    let publisher = tenants.publisher().await;
    tenants.database.execute(&format!("{}; drop table t_1.outbox_bound", tenants.append_sql("t_1"))).await;
    let (locker, indexer) = (tenants.database.client().await, tenants.database.client().await);
    let lock =
        format!("begin; select t_2.outbox_append('b', '{}', '1'); lock table t_2.outbox", tenants.topic);
    locker.batch_execute(&lock).await.unwrap();
    // Lock `t_3.outbox` in share mode, as CREATE INDEX does. A publisher can then read the row, but cannot mark it as
    // published. Pause the outbox until the lock is held, so that the row is still pending.
    tenants
        .database
        .execute(&format!(
            "update t_3.outbox_control set paused_at = now(), paused_by = 'test'; {}",
            tenants.append_sql("t_3")
        ))
        .await;
    indexer.batch_execute("begin; lock table t_3.outbox in share mode").await.unwrap();
    tenants.database.execute("update t_3.outbox_control set paused_at = null, paused_by = null").await;
    for schema in ["t_2", "t_3"] {
        tenants.until_page_has("/readyz", &format!("relay of default/{schema}")).await;
    }
    tenants.database.execute(&format!("{} from generate_series(1, 5000)", tenants.append_sql("t_4"))).await;

    for schema in (4..=8).rev().map(|n| format!("t_{n}")) {
        tenants.publish_one(&schema).await;
    }
    let report = run(&format!("{}?schema=t_1*", tenants.database.url), "doctor").await.unwrap_err();
    assert!(report.contains("sources.default/t_1: these are missing: table outbox_bound"), "{report}");
    for holder in [locker, indexer] {
        holder.batch_execute("commit").await.unwrap();
    }
    run(&tenants.url, "migrate").await.unwrap();
    for schema in ["t_1", "t_2", "t_3"] {
        tenants.until_published(schema).await;
    }
    tenants.until_page_has("/readyz", "200 OK").await;
    assert!(tenants.database.number(SESSIONS).await <= 5);
    let report = run(&tenants.url, "doctor").await.unwrap();
    assert!(report.contains("8 of 8 outboxes have no problem") && !report.contains("t_4"), "{report}");
    terminate(publisher).await;
    assert_eq!(testkit::read(&tenants.topic).await.len(), 5008, "no record was sent twice");
}

#[tokio::test]
async fn event_in_an_idle_outbox_is_published_even_if_a_newer_event_commits_first() {
    let tenants = Tenants::new(2).await;
    let publisher = tenants.publisher().await;
    let watching = "select count(*) from pg_stat_activity
                     where datname = current_database() and query like '%pg_sequence_last_value(s.id)%'
                       and application_name = 'brew-relay'";
    until("the outboxes to sleep", async || (tenants.database.number(watching).await == 1).then_some(()))
        .await;
    let late = tenants.database.client().await;
    let insert = format!(
        "insert into t_1.outbox (aggregate_id, topic, payload) values ('late', '{}', '1')",
        tenants.topic
    );
    late.batch_execute(&format!("begin; {insert}")).await.unwrap();
    tenants.publish_one("t_1").await;
    tenants.publish_one("t_2").await;
    late.batch_execute("commit").await.unwrap();
    tenants.until_published("t_1").await;
    terminate(publisher).await;
    assert_eq!(testkit::read(&tenants.topic).await.len(), 3);
}

#[tokio::test]
async fn one_off_commands_accept_a_schema_pattern_or_report_why_they_cannot() {
    let tenants = Tenants::new(2).await;
    tenants.database.execute(&format!("{}; {}", tenants.append_sql("t_1"), tenants.append_sql("t_2"))).await;
    for command in ["await-schema", "--exit-when-drained"] {
        run(&tenants.url, command).await.unwrap();
    }
    assert_eq!(testkit::read(&tenants.topic).await.len(), 2);
    assert!(run(&tenants.url, "migrate --sql").await.unwrap_err().contains("needs one schema"));
    let nothing = format!("{}?schema=none_*", tenants.database.url);
    assert!(run(&nothing, "migrate").await.unwrap().contains("no schema matches"));
}

#[tokio::test]
async fn publisher_closes_the_connections_of_idle_outboxes() {
    let tenants = Tenants::new(16).await;
    let append: Vec<String> = (1..=16).map(|n| tenants.append_sql(&format!("t_{n}"))).collect();
    tenants.database.execute(&append.join(";")).await;
    let publisher = tenants.publisher_with_connections("20").await;
    tenants.until_published("t_16").await;
    until("connections to close", async || (tenants.database.number(SESSIONS).await <= 10).then_some(()))
        .await;
    terminate(publisher).await;
}
