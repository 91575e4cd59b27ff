//! Lists events and failures and acts on them, through the HTTP API and `brewctl`.

use std::process::Stdio;

use messaging::dead_letter::DeadLetters;
use serde_json::{Value, json};
use testkit::{TestDatabase, run_to_end, until};
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::{
    brewctl::brewctl,
    console::Console,
    shop::{BREW, PUBLISHER, program},
};

struct Fixture {
    database: TestDatabase,
    topic: String,
    console: Console,
}

impl Fixture {
    async fn new() -> Self {
        let database = testkit::database([outbox::migrations("loans"), inbox::migrations()].concat()).await;
        let (topic, name) = (testkit::topic(&testkit::kafka(), None).await, database.name());
        database.execute(&format!("select inbox_accept('{name}', 'an earlier event')")).await;
        brew(&database, &format!("topics --topic {topic} --consumer {name}")).await;
        let console = Console::start(&database.url, &testkit::kafka().brokers, &[]).await;
        Self { database, topic, console }
    }

    async fn append(&self, aggregate: &str, topic: &str) {
        let insert = format!(
            "insert into outbox (aggregate_id, topic, payload) values ('{aggregate}', '{topic}', '{{}}')"
        );
        self.database.execute(&insert).await;
    }

    async fn publish(&self) {
        let settings = [
            ("DATABASE_URL", &*self.database.url),
            ("KAFKA_BROKERS", &testkit::kafka().brokers),
            ("BREW__ADMIN__ADDRESS", "127.0.0.1:0"),
        ];
        assert!(run_to_end(&program(PUBLISHER), &["--exit-when-drained"], &settings).await.status.success());
    }

    async fn ids(&self, query: &str) -> Value {
        column(&self.console.json(&format!("/api/v1/events?{query}")).await["events"], "outbox_id")
    }

    async fn act(&self, action: &str, targets: Value, dry_run: bool) -> Value {
        let request = json!({"action": action, "targets": targets, "reason": "test", "dry_run": dry_run});
        self.console.post("/api/v1/actions").json(&request).send().await.unwrap().json().await.unwrap()
    }

    fn rows(&self, ids: &[&str]) -> Value {
        ids.iter().map(|id| json!({"kind": "row", "source": self.database.name(), "id": id})).collect()
    }

    /// Waits until the only list of `kind` has `total` failures, and returns them.
    async fn failures(&self, kind: &str, total: usize) -> Value {
        let list = async || self.console.json("/api/v1/failures").await[kind].get(0).cloned();
        until(kind, async || list().await.filter(|list| list["total"] == total)).await["failures"].take()
    }
}

async fn brew(database: &TestDatabase, arguments: &str) -> String {
    let settings = [("DATABASE_URL", &*database.url), ("KAFKA_BROKERS", &testkit::kafka().brokers)];
    let run = run_to_end(BREW, &arguments.split(' ').collect::<Vec<_>>(), &settings).await;
    assert!(run.status.success(), "{run:?}");
    String::from_utf8(run.stdout).unwrap()
}

fn column(objects: &Value, name: &str) -> Value {
    objects.as_array().unwrap_or_else(|| panic!("{objects}")).iter().map(|one| one[name].clone()).collect()
}

#[tokio::test]
async fn events_are_filtered_and_a_page_reads_a_bounded_number_of_rows() {
    let fixture = Fixture::new().await;
    let rows = "
        insert into outbox (aggregate_id, topic, payload, event_type, created_at)
        values ('old', 'loans', '{}', 'lent', now() - interval '3 hours');
        insert into outbox (aggregate_id, topic, payload)
        select n::text, 'bulk', '{}' from generate_series(1, 100000) n;
        update outbox_control set binary_payloads = true;
        select outbox_append_bytes('new', 'covers', 'abc'), outbox_append_bytes('new', 'covers', null)";
    fixture.database.execute(rows).await;
    let covers = fixture.console.json("/api/v1/events?topic=covers").await;
    assert_eq!(column(&covers["events"], "payload_kind"), json!(["tombstone", "binary"]));

    let first = fixture.console.json("/api/v1/events?type=lent").await;
    assert_eq!(first["events"], json!([]));
    assert_eq!(first["searched"], json!([format!("{}: ids 4 to 100003", fixture.database.name())]));
    let cursor = first["next_cursor"].as_str().unwrap();
    let second = fixture.console.json(&format!("/api/v1/events?type=lent&cursor={cursor}")).await;
    assert_eq!((column(&second["events"], "outbox_id"), &second["next_cursor"]), (json!([1]), &Value::Null));

    // A time filter jumps to its rows, however many newer ones there are.
    assert_eq!(fixture.ids("until=2h").await, json!([1]));
    assert_eq!(fixture.ids("since=2h&cursor=3").await, json!([3, 2]));
    assert_eq!(fixture.ids("aggregate=new&state=pending&limit=1").await, json!([100_003]));
    for field in ["state", "since", "cursor", "outbox", "limit", "colour"] {
        let error = fixture.console.json(&format!("/api/v1/events?{field}=wrong")).await["error"].take();
        assert!(error.as_str().unwrap().contains(field), "{field}: {error}");
    }
}

#[tokio::test]
async fn paging_through_several_outboxes_lists_each_event_once_and_newest_first() {
    let (first, second) =
        tokio::join!(testkit::database(outbox::migrations("a")), testkit::database(outbox::migrations("b")));
    let mut expected = Vec::new();
    for (minute, database) in
        [&first, &first, &second, &first, &second, &second, &second].into_iter().enumerate()
    {
        let values =
            format!("'{minute}', 'loans', '{{}}', now() - interval '1 hour' + interval '{minute} minutes'");
        database
            .execute(&format!(
                "insert into outbox (aggregate_id, topic, payload, created_at) values ({values})"
            ))
            .await;
        expected.insert(0, json!(minute.to_string()));
    }
    let console = Console::start(&first.url, &testkit::kafka().brokers, &["--inbox-url", &second.url]).await;
    let (mut listed, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(from) = cursor {
        let page = console.json(&format!("/api/v1/events?limit=2&cursor={from}")).await;
        listed.extend(page["events"].as_array().unwrap().iter().map(|event| event["aggregate_id"].clone()));
        cursor = page["next_cursor"].as_str().map(str::to_owned);
    }
    assert_eq!(listed, expected);
}

#[tokio::test]
async fn api_returns_an_error_instead_of_an_empty_list_while_its_database_is_down() {
    let url = format!("postgres://user@{}/library", testkit::free_address());
    let console = Console::start(&url, &testkit::kafka().brokers, &[]).await;
    for path in ["/api/v1/failures", "/api/v1/failures?source=library", "/api/v1/events"] {
        let response = console.get(path).send().await.unwrap();
        assert_eq!(response.status(), 503, "{path}");
        assert!(response.text().await.unwrap().contains("library"), "{path}");
    }
}

#[tokio::test]
async fn action_changes_only_the_selected_rows_and_a_dry_run_changes_none() {
    let fixture = Fixture::new().await;
    let topic = fixture.topic.as_str();
    for (aggregate, topic) in [("Dune", "no good"), ("Dune", topic), ("Emma", "no good"), ("Ulysses", topic)]
    {
        fixture.append(aggregate, topic).await;
    }
    fixture.publish().await;
    let failures = fixture.failures("rows", 2).await;
    assert_eq!(column(&failures, "cause"), json!(["invalid-topic", "invalid-topic"]));
    assert_eq!((&failures[0]["attempts"], &failures[0]["blocks"]), (&json!(1), &json!(1)));
    assert_eq!(
        (fixture.ids("state=parked").await, fixture.ids("state=blocked").await),
        (json!([3, 1]), json!([2]))
    );
    assert!(fixture.console.page("/find?q=2").await.contains("blocked by row 1"));
    assert!(fixture.console.page("/audit").await.contains("2 failed rows"));

    let plan = fixture.act("discard", fixture.rows(&["1", "4"]), true).await;
    assert_eq!(column(&plan, "changed"), json!([true, false]));
    assert_eq!(
        plan[0]["effect"],
        "unknown of Dune is never sent to no good. 1 waiting row(s) go ahead without it."
    );
    assert!(fixture.act("discard", fixture.rows(&["1", "x"]), false).await["error"].is_string());
    assert_eq!(fixture.ids("state=parked").await, json!([3, 1]));
    assert_eq!(fixture.act("discard", fixture.rows(&["1", "4"]), false).await, plan);
    let republished = fixture.act("republish", fixture.rows(&["3", "4"]), false).await;
    assert_eq!(column(&republished, "changed"), json!([false, true]));

    fixture.publish().await;
    let listed: Value = serde_json::from_str(&brew(&fixture.database, "outbox list --json").await).unwrap();
    assert_eq!(column(&listed["events"], "state"), json!(["published", "parked", "published", "discarded"]));
    assert_eq!(testkit::read(topic).await.len(), 3);
    let trail: Value = serde_json::from_str(&brew(&fixture.database, "audit --json").await).unwrap();
    assert_eq!(column(&trail, "action"), json!(["republish", "discard"]));
}

#[tokio::test]
async fn action_on_a_reused_id_leaves_the_older_row_alone() {
    let fixture = Fixture::new().await;
    let database = &fixture.database;
    let rows = "
        insert into outbox (id, aggregate_id, topic, payload, created_at, published_at, parked_at)
        values (1, 'old-sent', 'loans', '{}', now() - interval '1 minute', now(), null),
               (2, 'old-parked', 'loans', '{}', now() - interval '1 minute', null, now()),
               (1, 'sent', 'loans', '{}', now(), now(), null),
               (2, 'parked', 'loans', '{}', now(), null, now())";
    database.execute(rows).await;
    let unchanged = "select count(*) from outbox where num_nonnulls(published_at, parked_at) = 1";

    for (action, id) in [("republish", "1"), ("redrive", "2"), ("discard", "2")] {
        let answer = fixture.act(action, fixture.rows(&[id]), false).await;
        assert!(answer["error"].as_str().is_some_and(|error| error.contains("--key")), "{action}: {answer}");
    }
    for command in ["republish --id 1", "redrive 2", "discard 2"] {
        let refusal = brewctl(database, &format!("outbox {command} --why test")).await.unwrap_err();
        assert!(refusal.contains("--key"), "{command}: {refusal}");
    }
    assert_eq!(database.number(unchanged).await, 4);

    brew(database, "outbox republish --id 1 --key sent --why test").await;
    brew(database, "outbox discard --key parked --why test").await;
    assert_eq!(database.number(unchanged).await, 2);
    assert_eq!(database.number(&format!("{unchanged} and aggregate_id like 'old-%'")).await, 2);
}

/// The event fails again after a redrive. Find does not see the record that is then discarded.
#[tokio::test]
async fn dead_letter_counts_its_attempts_and_is_never_called_applied_after_a_discard() {
    let (fixture, kafka) = (Fixture::new().await, testkit::kafka());
    fixture.append("Dune", &fixture.topic).await;
    fixture.publish().await;
    let mut writer = DeadLetters::new(&kafka, fixture.database.name());
    let mut failures = Value::Null;
    for attempt in 1..=2 {
        if attempt > 1 {
            fixture.act("redrive", column(&failures, "target"), false).await;
        }
        let record = testkit::read(&fixture.topic).await.pop().unwrap();
        writer.write(&mut vec![(&record, "closed".to_owned())]).await.unwrap();
        failures = fixture.failures("dead_letters", 1).await;
        assert_eq!(
            (&failures[0]["attempts"], &failures[0]["cause"]),
            (&json!(attempt), &json!("rejected-by-consumer"))
        );
    }
    assert!(fixture.console.page("/").await.contains("1 dead letter<"));

    fixture.act("discard", column(&failures, "target"), false).await;
    let verdict = async || {
        let found: Value =
            serde_json::from_str(&brew(&fixture.database, "outbox find Dune --json").await).unwrap();
        found["events"][0]["verdicts"][0]["outcome"].clone()
    };
    assert_eq!(verdict().await, "discarded");
    fixture
        .database
        .execute("update dead_letter_decisions set origin = origin || '00000' where action = 'discard'")
        .await;
    assert_eq!(verdict().await, "discarded");
    // Version 1.0.0 gave the decision a later time than the inbox row.
    fixture.database.execute("update dead_letter_decisions set at = at + interval '1 ms'").await;
    assert_eq!(verdict().await, "applied or discarded");
}

#[tokio::test]
async fn tail_prints_a_row_that_commits_after_one_with_a_higher_id() {
    let fixture = Fixture::new().await;
    let slow_writer = fixture.database.client().await;
    slow_writer.batch_execute("begin; select outbox_append('late', 'loans', '{}')").await.unwrap();
    fixture.append("early", "loans").await;
    let mut command = tokio::process::Command::new(BREW);
    command
        .args(["outbox", "tail", "--json", "--url", &fixture.database.url])
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    let mut tail = command.spawn().unwrap();
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines();
    let mut next = async || {
        let line = tokio::time::timeout(std::time::Duration::from_secs(60), lines.next_line()).await;
        serde_json::from_str::<Value>(&line.unwrap().unwrap().unwrap()).unwrap()["aggregate_id"].take()
    };
    assert_eq!(next().await, "early");
    slow_writer.batch_execute("commit").await.unwrap();
    assert_eq!(next().await, "late");
}

/// The byte 0x81 alone is invalid in UTF-8.
#[tokio::test]
async fn find_shows_a_row_that_was_parked_because_postgres_cannot_convert_it_to_utf8() {
    let database = testkit::database_encoded("sql_ascii", outbox::migrations("loans")).await;
    let rows = r"
        insert into outbox (aggregate_id, topic, payload, headers)
        select aggregate, 'loans', to_jsonb(bad), jsonb_build_object('note', bad)
          from convert_from('\x81', 'sql_ascii') bad, unnest(array['Zoë', bad]) aggregate";
    database.execute(rows).await;
    testkit::drain(&database.url, &testkit::kafka()).await;
    let listed: Value = serde_json::from_str(&brew(&database, "outbox list --json").await).unwrap();
    for (id, aggregate) in [(1, "Zoë"), (2, r"\201")] {
        assert_eq!(listed["events"][2 - id]["aggregate_id"], aggregate);
        let found: Value =
            serde_json::from_str(&brew(&database, &format!("outbox find {id} --json")).await).unwrap();
        let event = &found["events"][0];
        assert_eq!((&event["aggregate_id"], &event["state"]), (&json!(aggregate), &json!("parked")));
    }

    // A repaired row keeps its last error after it is published, and must be shown in full.
    database
        .execute("update outbox set payload = '7', headers = '{}', parked_at = null, published_at = now() where id = 1")
        .await;
    let found: Value = serde_json::from_str(&brew(&database, "outbox find 1 --json").await).unwrap();
    let listed: Value = serde_json::from_str(&brew(&database, "outbox list --json").await).unwrap();
    assert_eq!(
        (&found["events"][0]["payload"], &listed["events"][1]["payload_preview"]),
        (&json!("7"), &json!("7"))
    );
}

#[tokio::test]
async fn find_explains_a_pending_row_to_a_role_that_cannot_write() {
    let database = testkit::database(outbox::migrations("loans")).await;
    let (topic, name) = (testkit::topic(&testkit::kafka(), None).await, database.name());
    database
        .execute(&format!(
            "select outbox_append('Dune', '{topic}', '{{}}');
             create role {name}_select login password 'p' in role pg_read_all_data;
             create role {name}_read_only login password 'p' in role pg_read_all_data, pg_write_all_data;
             alter role {name}_read_only set default_transaction_read_only = on"
        ))
        .await;
    let publisher = database.client().await;
    for (statement, reason) in [
        (
            "begin; select from outbox_shard where shard <> (select shard from outbox) for update",
            "No publisher has locked",
        ),
        ("select from outbox_shard for update", "A publisher has locked"),
        ("commit", "No publisher has locked"),
    ] {
        publisher.batch_execute(statement).await.unwrap();
        for role in ["select", "read_only"] {
            let find = format!("outbox find Dune --url {}?user={name}_{role}&password=p", database.url);
            let found = brew(&database, &find).await;
            assert!(found.contains(reason), "{role}: {found}");
        }
    }
}
