//! Tests that `brewctl` and the console recognize a consumer that deduplicates events with the SQL function
//! `inbox_accept` (the SQL inbox). This must work whether or not the consumer has a dead-letter topic.

use messaging::{dead_letter::DeadLetters, group::Group};
use serde_json::{Value, json};
use testkit::run_to_end;

use crate::{
    brewctl::brewctl,
    console::Console,
    shop::{BREW, PUBLISHER, program},
};

#[tokio::test]
async fn brewctl_and_the_console_show_a_consumer_that_uses_the_sql_inbox() {
    let (database, kafka) = (
        testkit::database([outbox::migrations("loans"), inbox::migrations()].concat()).await,
        testkit::kafka(),
    );
    let (topic, name) = (testkit::topic(&kafka, None).await, database.name());
    let settings = [("DATABASE_URL", &*database.url), ("KAFKA_BROKERS", &kafka.brokers)];
    let brew = async |arguments: &str| {
        let run = run_to_end(BREW, &arguments.split(' ').collect::<Vec<_>>(), &settings).await;
        assert!(run.status.success(), "{arguments}: {run:?}");
        String::from_utf8(run.stdout).unwrap()
    };
    let outcomes = async || {
        let found: Value = serde_json::from_str(&brew("outbox find Dune --json").await).unwrap();
        let events = found["events"].as_array().unwrap();
        assert!(events.iter().all(|event| event["verdicts"][0]["consumer"] == name), "{found}");
        json!(events.iter().map(|event| &event["verdicts"][0]["outcome"]).collect::<Vec<_>>())
    };

    // Record the first two events as applied. The inbox identifies the first by its event id, and the second by its
    // `id` header. An event has that header if Brew copied it from an application's own outbox table.
    database
        .execute(&format!(
            "select outbox_append('Dune', '{topic}', '{{}}', null, jsonb_build_object('id', 'row-' || n))
               from generate_series(1, 3) n;
             select inbox_accept('{name}', event_id::text), inbox_accept('{name}', 'row-2') from outbox where id = 1"
        ))
        .await;
    assert!(run_to_end(&program(PUBLISHER), &["--exit-when-drained"], &settings).await.status.success());
    let third = testkit::read(&topic).await.remove(2);
    let group = Group::new(&kafka, name).unwrap();
    testkit::commit(&group, [(&*topic, third.partition, 2)].into_iter().collect(), "").await;

    assert_eq!(outcomes().await, json!(["applied", "applied", "not applied"]));
    assert_eq!(brew("dlq list --json").await.trim(), "[]");
    let console = Console::start(&database.url, &kafka.brokers, &[]).await;
    let card = format!("<h3>{name}</h3><code class=\"muted\">{topic}</code>");
    let page =
        async || console.get("/").send().await.ok()?.text().await.ok().filter(|page| page.contains(&card));
    testkit::until("the consumer's card", page).await;

    brew(&format!("topics --topic {topic} --consumer {name}")).await;
    DeadLetters::new(&kafka, name).write(&mut vec![(&third, "unreadable".to_owned())]).await.unwrap();
    assert_eq!(outcomes().await, json!(["applied", "applied", "dead-lettered"]));
    brew("dlq discard --all --why obsolete").await;
    assert_eq!(outcomes().await, json!(["applied", "applied", "discarded"]));
    let is_new =
        format!("select inbox_accept('{name}', event_id::text)::integer::bigint from outbox where id = 3");
    assert_eq!(database.number(&is_new).await, 0);
    assert_eq!(database.number("select count(*) from processed_outbox_ids where outbox_id <> 0").await, 0);
}

#[tokio::test]
async fn brewctl_and_the_console_show_a_consumer_whose_database_has_an_inbox_but_no_outbox() {
    let (producer, kafka) = (testkit::database(outbox::migrations("loans")).await, testkit::kafka());
    let (consumer, topic) =
        (testkit::database(inbox::migrations()).await, testkit::topic(&kafka, None).await);
    producer
        .execute(&format!("select outbox_append('Dune', '{topic}', '{{}}', null, '{{\"id\": \"row-1\"}}')"))
        .await;
    consumer.execute("select inbox_accept('elsewhere', 'row-1')").await;

    let find = ["outbox", "find", "Dune", "--url", &producer.url, "--inbox-url", &consumer.url];
    let found = run_to_end(BREW, &find, &[("KAFKA_BROKERS", &kafka.brokers)]).await;
    assert!(
        found.status.success() && String::from_utf8_lossy(&found.stdout).contains("elsewhere: applied"),
        "{found:?}"
    );
    assert!(run_to_end(BREW, &["outbox", "status", "--url", &consumer.url], &[]).await.status.success());

    let console = Console::start(&producer.url, &kafka.brokers, &["--inbox-url", &consumer.url]).await;
    let page = async || {
        console.get("/").send().await.ok()?.text().await.ok().filter(|page| page.contains("<h3>elsewhere"))
    };
    let page = testkit::until("the consumer's card", page).await;
    assert!(page.contains(producer.name()) && !page.contains(consumer.name()), "{page}");
}

#[tokio::test]
async fn an_unreachable_database_does_not_hide_the_consumers_of_other_databases() {
    let (database, kafka) = (
        testkit::database([outbox::migrations("loans"), inbox::migrations()].concat()).await,
        testkit::kafka(),
    );
    let topic = testkit::topic(&kafka, None).await;
    database
        .execute(&format!(
            "select outbox_append('Dune', '{topic}', '{{}}');
             select inbox_accept('reachable', event_id::text) from outbox"
        ))
        .await;
    // This server accepts connections, but never answers.
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let frozen_url = |path| format!("postgres://user@{}/{path}", frozen.local_addr().unwrap());
    let mut urls = ["a", "b", "c?schema=one", "c?schema=two"].map(frozen_url).to_vec();
    urls.push(format!("postgres://user@{}/archive", testkit::free_address()));
    let inboxes: Vec<&str> = urls.iter().flat_map(|url| ["--inbox-url", url]).collect();

    let find = [&["outbox", "find", "Dune", "--url", &database.url], &inboxes[..]].concat();
    let found = run_to_end(BREW, &find, &[("KAFKA_BROKERS", &kafka.brokers)]).await;
    assert!(String::from_utf8_lossy(&found.stdout).contains("reachable: applied"), "{found:?}");
    assert!(
        !found.status.success() && String::from_utf8_lossy(&found.stderr).contains("archive"),
        "{found:?}"
    );

    let console = Console::start(&database.url, &kafka.brokers, &inboxes).await;
    let page = async || Some(console.page("/").await).filter(|page| page.contains("<h3>reachable"));
    let page = testkit::until("the consumer's card", page).await;
    assert!(
        page.matches("Cannot read the list of consumers").count() == 5
            && page.contains("1 more schema(s) of that database were not searched")
            && page.contains("consumers not fully checked")
    );
}

#[tokio::test]
async fn outdated_inbox_of_a_shop_service_is_advised_that_services_migrate() {
    let mut migrations = inbox::migrations();
    migrations.pop();
    let database = testkit::database(migrations).await;
    let advice = brewctl(&database, "inbox status").await.unwrap_err();
    assert!(advice.contains("brewctl migrate --inbox --no-outbox"), "{advice}");

    database.execute("create table restore_check ()").await;
    let advice = brewctl(&database, "inbox status").await.unwrap_err();
    assert!(advice.contains("order-service migrate") && !advice.contains("--no-outbox"), "{advice}");
}
