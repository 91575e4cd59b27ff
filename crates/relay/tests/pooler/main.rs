//! Tests behind a real PgBouncer in transaction mode, where each transaction may use a different server connection.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may panic")]

use std::{
    net::TcpListener,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use outbox::{SHARDS, Session, SessionOptions};
use relay::{Mode, Source};
use testkit::{
    Server, TestDatabase, history, relay_options, relay_setup, session_options, settle_all, until,
};
use tokio_util::sync::CancellationToken;

/// The pool has fewer server connections than there are replicas, so the replicas must share them.
const CONNECTIONS: usize = 2;
const REPLICAS: usize = 4;

/// A PgBouncer process, which is killed on drop.
struct Pooler {
    process: Child,
    folder: PathBuf,
    port: u16,
}

impl Pooler {
    /// Starts PgBouncer in front of the server of `database`.
    async fn start(database: &TestDatabase) -> Self {
        // The URL has the form `postgres://user:password@host:port/name`.
        let (user, password, address) = parts(&database.url);
        let (host, port) = address.rsplit_once(':').unwrap();
        let listen = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let folder = std::env::temp_dir().join(format!("brew-pooler-{}-{listen}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let ini = folder.join("pgbouncer.ini");
        let settings = format!(
            "[databases]\n* = host={host} port={port} user={user} password={password}\n[pgbouncer]\n\
             listen_addr = 127.0.0.1\nlisten_port = {listen}\nunix_socket_dir =\nauth_type = any\n\
             pool_mode = transaction\ndefault_pool_size = {CONNECTIONS}\n"
        );
        std::fs::write(&ini, settings).unwrap();
        let mut command = Command::new("pgbouncer");
        if nix::unistd::geteuid().is_root() {
            // PgBouncer refuses to run as root.
            command.args(["-u", "nobody"]);
        }
        let log = std::fs::File::create(folder.join("log")).unwrap();
        let process = command.arg(&ini).stdin(Stdio::null()).stderr(log).spawn().expect("pgbouncer runs");
        let pooler = Self { process, folder, port: listen };
        let address = ("127.0.0.1", listen);
        let accepting = async || tokio::net::TcpStream::connect(address).await.ok();
        until("PgBouncer", accepting).await;
        pooler
    }

    /// The URL that reaches `database` through PgBouncer.
    fn url(&self, database: &TestDatabase) -> String {
        let (user, password, address) = parts(&database.url);
        database
            .url
            .replace(&format!("{user}:{password}@{address}"), &format!("{user}@127.0.0.1:{}", self.port))
    }
}

fn parts(url: &str) -> (&str, &str, &str) {
    let (user, rest) =
        url.strip_prefix("postgres://").unwrap().split_once(':').expect("a user and a password");
    let (password, rest) = rest.split_once('@').unwrap();
    (user, password, rest.split_once('/').unwrap().0)
}

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ignored = self.process.kill();
        let _ignored = self.process.wait();
        let _ignored = std::fs::remove_dir_all(&self.folder);
    }
}

#[tokio::test]
async fn replicas_behind_pgbouncer_publish_in_order_without_duplicates() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    let pooler = Pooler::start(&database).await;
    let shutdown = CancellationToken::new();
    let relays: Vec<_> = (0..REPLICAS)
        .map(|_| {
            let mut setup = relay_setup(&database.url, &kafka, relay_options(), Mode::Forever);
            let url = pooler.url(&database);
            setup.source = Source { url, prepared: false, listen: true, ..setup.source };
            tokio::spawn(relay::run(vec![setup], shutdown.clone()))
        })
        .collect();
    let listening = "select count(*) from pg_stat_activity
                      where datname = current_database() and query = 'listen brew_outbox'";
    until("all to listen", async || (database.number(listening).await == REPLICAS as i64).then_some(()))
        .await;
    let fill = format!(
        "insert into outbox (aggregate_id, topic, payload)
         select 'a-' || n * 7919 % 500, '{topic}', '{{}}' from generate_series(1, 10000) n"
    );
    database.client().await.batch_execute(&fill).await.unwrap();
    let pending = "select count(*) from outbox where published_at is null";
    until("all to be published", async || (database.number(pending).await == 0).then_some(())).await;
    // Count the relays' server connections. Exclude the ones that run `LISTEN`, or read the publish mode or the
    // timers, because they bypass the pooler through the direct URL.
    let connections = "select query from pg_stat_activity
                        where datname = current_database() and application_name = 'brew-relay'
                          and query <> 'listen brew_outbox' and query not like 'select mode %from outbox_control'
                          and query not like '%from outbox_timers%'";
    let rows = database.client().await.query(connections, &[]).await.unwrap();
    let queries: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
    assert!(queries.len() <= CONNECTIONS, "the replicas did not go through the pooler: {queries:#?}");
    shutdown.cancel();
    for relay in relays {
        let report = relay.await.unwrap().unwrap();
        assert!(report.published > 0, "a replica had nothing to do");
        assert_eq!(report.failed_turns, 0);
    }
    let history = history(&testkit::read(&topic).await);
    assert_eq!((history.ids.len(), history.repeats), (10_000, 0));
    assert_eq!(history.out_of_order(), [""; 0]);
}

/// Claims and marks all pending rows, and returns their number.
async fn publish(session: &mut Session) -> u64 {
    let all_shards: Vec<i16> = (0..SHARDS).collect();
    settle_all(session.lock_and_fetch(&all_shards, 0, SHARDS.into(), 1000).await.unwrap()).await
}

/// Opens a relay `Session` through the pooler. The `Session` stays connected even if the server behind the pooler
/// fails.
async fn pooled(pooler: &Pooler, database: &TestDatabase) -> Session {
    let options = SessionOptions { prepared: false, pooled: true, ..session_options(&pooler.url(database)) };
    Session::connect(&options).await.unwrap()
}

/// Commits `rows` events of one aggregate.
async fn append(database: &TestDatabase, rows: u64) {
    let insert = format!(
        "insert into outbox (aggregate_id, topic, payload) select 'a', 't', '{{}}' from generate_series(1, {rows})"
    );
    database.client().await.batch_execute(&insert).await.unwrap();
}

/// Publishes `rows` rows, and waits until the watermark of `session` has reached `id`. The watermark is the id at which
/// the session starts to search for pending rows.
async fn publish_up_to_watermark(session: &mut Session, database: &TestDatabase, rows: u64, id: i64) {
    assert_eq!(publish(session).await, rows);
    let shard = "select (hashtextextended('a', 0) & 63)::bigint";
    let shard = i16::try_from(database.number(shard).await).unwrap();
    let known = async || {
        assert_eq!(publish(session).await, 0);
        (session.watermark(shard) >= id).then_some(())
    };
    until("the watermark to advance", known).await;
}

/// Checks that `session` publishes pending rows whose ids are below its watermark. `rows` is the expected number of
/// rows. `session` had published the ids up to `last`. Postgres then lost the newest of those rows and gave their ids
/// to new rows.
async fn publish_reused_ids(session: &mut Session, database: &TestDatabase, rows: u64, last: i64) {
    let newest = database.number("select max(id) from outbox").await;
    assert!(newest <= last, "expected only reused ids: {newest}");
    let mut published = 0;
    for _ in 0..2 {
        session.save_watermark().await.unwrap();
        published += publish(session).await;
    }
    assert_eq!(published, rows);
}

/// A failover loses the transactions that the standby had not received, so their ids are allocated again. The relay's
/// `Session` stays connected to the pooler, and keeps a watermark that is already past those ids.
#[tokio::test]
async fn relay_session_behind_pgbouncer_claims_rows_whose_ids_are_reused_after_a_failover() {
    let mut server = Server::start().await;
    server.add_standby(false).await;
    let database = server.database(outbox::migrations("shop")).await;
    append(&database, 100).await;
    let pooler = Pooler::start(&database).await;
    let mut session = pooled(&pooler, &database).await;
    server.cut_off_standby().await;
    append(&database, 100).await;
    publish_up_to_watermark(&mut session, &database, 200, 200).await;
    session.save_watermark().await.unwrap();

    server.fail_over(false).await;
    append(&database, 50).await;
    // Expect the 50 new rows and the first 100 rows, because the failover lost the update that marked those 100.
    publish_reused_ids(&mut session, &database, 150, 200).await;
}

/// Ids are also reused when a backend crashes and crash recovery loses asynchronous commits. A claim makes
/// pending rows durable, so the rows that are lost here were never pending.
#[tokio::test]
async fn relay_session_behind_pgbouncer_claims_rows_whose_ids_are_reused_after_a_postgres_crash() {
    let server = Server::start().await;
    let database = server.database(outbox::migrations("shop")).await;
    server.stop_wal_writer().await;
    let pooler = Pooler::start(&database).await;
    let mut session = pooled(&pooler, &database).await;
    let marked = "insert into outbox (aggregate_id, topic, payload, published_at)
                  select 'a', 't', '{}', now() from generate_series(1, 100)";
    database.execute(marked).await;
    publish_up_to_watermark(&mut session, &database, 0, 100).await;

    server.kill_session().await;
    append(&database, 50).await;
    publish_reused_ids(&mut session, &database, 50, 100).await;
}

/// The relay has no direct URL to Postgres here, so all its connections go through PgBouncer.
#[tokio::test]
async fn relay_leaves_no_session_settings_on_pgbouncer_server_connections() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    let pooler = Pooler::start(&database).await;
    let pooled = TestDatabase { url: pooler.url(&database) };
    database.number(&format!("select outbox_append('a', '{topic}', '{{}}')")).await;

    let mut setup = relay_setup(&pooled.url, &kafka, relay_options(), Mode::Forever);
    setup.source = Source { prepared: false, listen: true, ..setup.source };
    let shutdown = CancellationToken::new();
    let relay = tokio::spawn(relay::run(vec![setup], shutdown.clone()));
    let published = "select count(published_at) from outbox";
    until("the row to be published", async || (database.number(published).await == 1).then_some(())).await;
    shutdown.cancel();
    relay.await.unwrap().unwrap();

    // Each open transaction holds one server connection, so these clients together inspect all of PgBouncer's
    // connections.
    let mut clients = Vec::new();
    for _ in 0..CONNECTIONS {
        let client = pooled.client().await;
        client.batch_execute("begin").await.unwrap();
        let inherited = "
            select array(select name from pg_settings
                          where source = 'session' and name not in ('application_name', 'client_encoding')
                         union all select pg_listening_channels())";
        let inherited: Vec<String> = client.query_one(inherited, &[]).await.unwrap().get(0);
        assert_eq!(inherited, [""; 0]);
        clients.push(client);
    }
}

/// The connection pool must not send its settings as start-up options. This PgBouncer has no
/// `ignore_startup_parameters`, so it would refuse such a connection.
#[tokio::test]
async fn connection_pool_sets_lock_timeout_on_direct_connections_but_not_through_pgbouncer() {
    use sea_orm::ConnectionTrait;
    let database = testkit::database(Vec::new()).await;
    let pooler = Pooler::start(&database).await;
    for (url, expected) in [(pooler.url(&database), "0"), (database.url, "5s")] {
        let check = format!("do $$ begin assert current_setting('lock_timeout') = '{expected}'; end $$");
        TestDatabase { url }.pool().await.execute_unprepared(&check).await.unwrap();
    }
}

#[tokio::test]
async fn doctor_gives_a_working_recipe_for_a_pooled_url_with_a_schema() {
    let database = testkit::database(Vec::new()).await;
    let pooler = Pooler::start(&database).await;
    let publisher = testkit::built_program("outbox-publisher");
    let kafka = testkit::kafka();
    let run = async |command, url: &str| {
        let settings = [("DATABASE_URL", url), ("KAFKA_BROKERS", &kafka.brokers)];
        testkit::run_to_end(publisher.to_str().unwrap(), &[command], &settings).await
    };
    assert!(run("migrate", &format!("{}?schema=box", database.url)).await.status.success());

    let refused = run("doctor", &format!("{}?schema=box", pooler.url(&database))).await;
    let report = String::from_utf8(refused.stdout).unwrap();
    assert!(report.contains("pooler") && report.contains("set search_path"), "{report}");
    assert!(!report.contains("pg_hba.conf"), "{report}");

    database.execute(&format!("alter database {} set search_path = box", database.name())).await;
    let restarted = Pooler::start(&database).await;
    let repaired = run("doctor", &restarted.url(&database)).await;
    assert!(repaired.status.success(), "{repaired:?}");
}
