//! `brewctl dlq` on the shop's topics.

use std::{collections::BTreeSet, time::Duration};

use brew_outbox::{Consumer, Message, consumer::each};
use events::{header, topic};
use messaging::{Headers, KafkaOptions, Record, producer::Producer};
use serde_json::Value;

use crate::harness::Lab;

#[tokio::test]
async fn a_dead_letter_is_listed_shown_redriven_and_discarded() {
    let lab = &Lab::for_shop().await;
    const DLQ_TOPIC: &str = "brew.orders.v1.inventory-service.dlq";
    for step in ["local up", "lab db-init", "lab topic-create"] {
        lab.brew(step).await;
    }
    let listed = async |filter: &str| -> Vec<Value> {
        serde_json::from_str(&lab.brew(&format!("dlq list --json{filter}")).await).unwrap()
    };
    assert_eq!(listed("").await, [] as [Value; 0]);
    produce_unreadable_record(lab).await;
    assert!(lab.brew("lab run-consumer").await.ends_with("dead_letters=1\n"));

    let dead_letter = listed("").await.pop().unwrap();
    assert_eq!((&dead_letter["key"], &dead_letter["outbox_id"]), (&"order-7".into(), &7.into()));
    assert!(dead_letter["why"].as_str().unwrap().contains("payload cannot be read"), "{dead_letter}");
    assert_eq!(listed(" --of payment-service").await, [] as [Value; 0]);
    let at = dead_letter["at"].as_str().unwrap();
    let shown = lab.brew(&format!("dlq show {DLQ_TOPIC} {at}")).await;
    assert!(!shown.contains('\x1b'), "an escape character must not reach the terminal");
    assert!(shown.contains("payload      {") && shown.contains("event-type: order.created"), "{shown}");

    assert!(lab.brew("dlq redrive --all --dry-run").await.starts_with("would redrive "));
    assert!(lab.brew("dlq redrive --key order-7").await.starts_with(&format!("redrive {DLQ_TOPIC} {at}, ")));
    assert_eq!(listed("").await, [] as [Value; 0]);
    // The redriven record is still unreadable, so it becomes a dead letter again.
    assert!(lab.brew("lab run-consumer").await.ends_with("dead_letters=1\n"));
    let again = listed("").await.pop().unwrap();
    assert_eq!(again["first_place"], dead_letter["from"]);
    assert_ne!(again["from"], dead_letter["from"]);
    let discard = format!("dlq discard --topic {DLQ_TOPIC} {}", again["at"].as_str().unwrap());
    assert_eq!(lab.try_brew(&discard, None).await.0, Some(1), "without a reason");
    lab.brew(&format!("{discard} --why unreadable")).await;
    assert_eq!(lab.try_brew(&format!("{discard} --why unreadable"), None).await.0, Some(1), "a second time");
    lab.brew("local reset").await;
}

#[tokio::test]
async fn inbox_of_an_added_service_is_searched_together_with_the_shop() {
    let lab = &Lab::for_shop().await;
    for step in ["local up", "lab db-init", "lab topic-create"] {
        lab.brew(step).await;
    }
    let name = format!("sales{}-service", std::process::id());
    let database = name.replace('-', "_");
    let server = lab.shop_database("postgres");
    server.execute(&format!("create database {database}")).await;
    let sales = lab.shop_database(&database);
    database::migrate(&sales.pool().await, inbox::migrations()).await.unwrap();
    let as_added = async |arguments: &str| {
        let output = lab.command(arguments).env("BREW_ADDED_SERVICES", &name).output().await.unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let status = as_added("status").await;
    assert!(status.contains(&format!("no offsets of a group named {name}")), "it has never run: {status}");

    produce_unreadable_record(lab).await;
    lab.brew("lab run-consumer").await;
    let consumer = Consumer::new("sales-service", &sales.pool().await, &testkit::kafka(), &[topic::ORDERS]);
    consumer.drain(each(async |_, _: Message<'_, events::Event>| Ok(()))).await.unwrap();

    let (_, status, _) = lab.try_brew(&format!("status --inbox-url {}", sales.url), None).await;
    assert!(status.contains("2 dead letters") && status.contains("4 consumer(s)"), "{status}");
    let letters: Vec<Value> = serde_json::from_str(&as_added("dlq list --json").await).unwrap();
    let consumers = BTreeSet::from_iter(letters.iter().map(|letter| letter["consumer"].as_str().unwrap()));
    assert_eq!(consumers, ["inventory-service", "sales-service"].into());

    as_added("dlq discard --all --of sales-service --why unreadable").await;
    assert_eq!(sales.number("select count(*) from dead_letter_decisions").await, 1);
    assert!(as_added("status").await.contains("1 dead letter"));
    server.execute(&format!("drop database {database} with (force)")).await;
    lab.brew("local reset").await;
}

/// Produces a record that no consumer can parse.
async fn produce_unreadable_record(lab: &Lab) {
    let kafka = KafkaOptions::new(lab.brokers.clone());
    let timeout = Duration::from_secs(20);
    let headers = Headers::default()
        .with(header::OUTBOX_ID, "7")
        .with(header::AGGREGATE_ID, "order-7")
        .with(header::OUTBOX_SOURCE, "order-service")
        .with(header::EVENT_ID, "01890a5d-ac96-774b-bcce-b302099a8057")
        .with(header::EVENT_TYPE, "order.created");
    let record = Record::new(topic::ORDERS, b"order-7", b"{\x1b[2J", headers);
    let mut producer = Producer::connect(&kafka, "test", timeout).await.unwrap();
    let sent = producer.send(vec![record], tokio::time::Instant::now() + timeout).await;
    assert!(sent.acks[0].is_some(), "{sent:?}");
}
