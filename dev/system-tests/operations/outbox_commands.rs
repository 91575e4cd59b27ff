//! Tests of the `brewctl outbox` commands `timers`, `cancel-timer`, `redrive --to-topic`, `mode` and `selftest`.

use testkit::{free_address, run_to_end};

use crate::{
    brewctl::{brewctl, listed},
    console::Console,
    shop::BREW,
};

#[tokio::test]
async fn timers_are_listed_earliest_first_and_a_cancelled_timer_is_never_published() {
    let (database, kafka) = (testkit::database(outbox::migrations("loans")).await, testkit::kafka());
    let topic = testkit::topic(&kafka, None).await;
    let schedule = format!(
        "select outbox_schedule('expire', now() + interval '1 day', 'Emma', '{topic}', '1');
         select outbox_schedule('remind', now() - interval '2 hours', 'Dune', '{topic}', '2');
         select outbox_schedule('charge', now() - interval '1 hour', 'Dune', '{topic}', '3')"
    );
    database.execute(&schedule).await;

    assert_eq!(listed(&database, "outbox timers", "key").await, ["remind", "charge", "expire"]);
    assert_eq!(listed(&database, "outbox timers --limit 1", "key").await, ["remind"]);
    assert_eq!(listed(&database, "outbox timers Emma", "key").await, ["expire"]);
    let table = brewctl(&database, "outbox timers").await.unwrap();
    assert_eq!(table.matches("overdue").count(), 2, "{table}");

    let refusal = brewctl(&database, "outbox cancel-timer charge").await.unwrap_err();
    assert!(refusal.contains("--why is required"), "{refusal}");
    brewctl(&database, "outbox cancel-timer charge --why returned").await.unwrap();

    testkit::drain(&database.url, &kafka).await;
    let records = testkit::read(&topic).await;
    assert!(records.len() == 1 && records[0].payload == b"2", "{records:?}");
    let refusal = brewctl(&database, "outbox cancel-timer remind --why late").await.unwrap_err();
    assert!(refusal.contains("it may have fired"), "{refusal}");
    assert_eq!(listed(&database, "audit", "why").await, ["returned"]);

    let console = Console::start(&database.url, &kafka.brokers, &[]).await;
    let page = console.page("/timers").await;
    assert!(page.contains("Emma") && !page.contains("Dune"), "{page}");
}

#[tokio::test]
async fn redrive_sends_a_parked_row_to_another_topic() {
    let (database, kafka) = (testkit::database(outbox::migrations("loans")).await, testkit::kafka());
    let topic = testkit::topic(&kafka, None).await;
    database
        .execute("insert into outbox (aggregate_id, topic, payload) values ('Dune', 'not a topic', '1')")
        .await;
    testkit::drain(&database.url, &kafka).await;

    brewctl(&database, &format!("outbox redrive 1 --to-topic {topic} --why misspelt")).await.unwrap();
    testkit::drain(&database.url, &kafka).await;
    assert_eq!(testkit::read(&topic).await.len(), 1);
}

#[tokio::test]
async fn mode_shows_and_sets_the_publish_mode() {
    let database = testkit::database(outbox::migrations("loans")).await;
    outbox::cdc::setup_stream(&database.client().await).await.unwrap();

    for mode in ["cdc", "polling"] {
        brewctl(&database, &format!("outbox mode {mode}")).await.unwrap();
        assert_eq!(brewctl(&database, "outbox mode").await.unwrap().trim(), mode);
    }
}

#[tokio::test]
async fn selftest_passes_a_new_outbox_and_fails_a_writer_that_appends_nothing() {
    let database = testkit::database(outbox::migrations("loans")).await;
    let selftest = format!("outbox selftest --json --url {}", database.url);
    brewctl(&database, &selftest).await.unwrap();

    let report = brewctl(&database, &format!("{selftest} -- true")).await.unwrap_err();
    assert!(report.contains("the writer must commit"), "{report}");
}

#[tokio::test]
async fn commands_name_a_truncated_table_and_its_repair() {
    let database = testkit::database(outbox::migrations("app")).await;
    let truncate_all = "do $$ begin execute (select 'truncate ' || string_agg(tablename, ',') from pg_tables
                                              where schemaname = 'public'); end $$";
    database.execute(truncate_all).await;

    for command in ["outbox wait", "outbox status"] {
        let error = brewctl(&database, command).await.unwrap_err();
        assert!(error.contains("TRUNCATE") && error.contains("migrate"), "{command}: {error}");
    }

    brewctl(&database, "migrate").await.unwrap();
    brewctl(&database, "outbox status").await.unwrap();
}

#[tokio::test]
async fn bridge_command_of_a_refused_adoption_selects_the_same_database() {
    let database = testkit::database(Vec::new()).await;
    let table = "create table outbox (id bigserial primary key, aggregate_id text, topic text, payload jsonb,
                                      created_at timestamptz, published_at timestamptz)";
    database.execute(table).await;

    let refusal = brewctl(&database, &format!("migrate --adopt --url {}", database.url)).await.unwrap_err();
    let command = refusal.lines().find(|line| line.contains("outbox-publisher bridge")).expect(&refusal);
    assert!(command.trim().starts_with("DATABASE_URL="), "{command}");
}

#[tokio::test]
async fn old_event_is_not_republished_while_kafka_cannot_tell_whether_its_topic_is_compacted() {
    let (database, brokers) = (testkit::database(outbox::migrations("prices")).await, free_address());
    let versions = "insert into outbox (aggregate_id, topic, payload, published_at)
                    values ('tea', 'prices', '1', now()), ('tea', 'prices', '2', now())";
    database.execute(versions).await;
    let console = Console::start(&database.url, &brokers, &[]).await;

    let settings = [("DATABASE_URL", database.url.as_str()), ("KAFKA_BROKERS", brokers.as_str())];
    let command = run_to_end(BREW, &["outbox", "republish", "--id", "1", "--why", "test"], &settings);
    let target = serde_json::json!({"kind": "row", "source": database.name(), "id": "1"});
    let action = serde_json::json!({"action": "republish", "targets": [target], "reason": "test"});
    let (command, response) = tokio::join!(command, console.post("/api/v1/actions").json(&action).send());

    assert_eq!(database.number("select count(published_at) from outbox").await, 2);
    assert_eq!(command.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&command.stderr).contains("may be compacted"), "{command:?}");
    assert!(response.unwrap().text().await.unwrap().contains("may be compacted"));
}
