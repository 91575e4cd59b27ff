//! Continues an earlier release's watch. The consumer has applied the event of `cup-1`, and skipped those of `cup-2`
//! and `cup-3`. The release's checker has found only `cup-2`.

use serde_json::json;
use testkit::until;
use tokio::process::Command;

use crate::{Brew, binary, fixture, json_fields, records};

async fn dead_letter_keys(brew: &Brew, consumer: &str) -> Vec<String> {
    let listed = brew.json(&format!("dlq list --of {consumer}")).await;
    let letters = listed.as_array().unwrap().iter();

    let mut keys = Vec::from_iter(letters.map(|letter| letter["key"].as_str().unwrap().to_owned()));
    keys.sort();
    keys
}

#[tokio::test]
async fn watch_continues_at_its_cursors_and_keeps_its_missing_event_after_the_upgrade() {
    finish("dfed7da6", "compat-pots", &[]).await;
}

#[tokio::test]
async fn watch_keeps_its_ignored_topic_after_the_upgrade() {
    finish("1fbac7d6", "compat-kettles", &["chatter"]).await;
}

async fn finish(release: &str, consumer: &str, ignored_topics: &[&str]) {
    let database = testkit::database(Vec::new()).await;
    database.execute(&fixture(release, "watch/inbox.sql")).await;
    let mut brew = Brew::new();
    brew.env.insert("DATABASE_URL", database.url.clone());
    brew.run(&format!("topics --topic compat-{release}.watch --consumer {consumer}")).await;
    records::produce(&records::read(release, "watch/records.jsonl")).await;
    records::restore_group(release, "watch/group.json", consumer).await;

    brew.run_publisher("migrate --inbox").await;
    // Kafka gives the restored topic a new id, which the checker would report as a recreated topic.
    database.execute("update inbox_cursors set topic_id = null").await;
    json_fields::check(&brew, release, "watch").await;
    assert_eq!(dead_letter_keys(&brew, consumer).await, ["cup-2"]);
    let status = brew.json(&format!("inbox status --of {consumer}")).await;
    assert_eq!(status[0]["watch"]["ignored_topics"], json!(ignored_topics));

    let mut console = Command::new(binary("brew"));
    console.args(["console", "--development", "--listen=127.0.0.1:0"]).envs(&brew.env).kill_on_drop(true);
    let _console = console.spawn().unwrap();
    let until_missing = async |count| {
        let missing = "select count(*) from inbox_missing";
        until("the missing events", async || (database.number(missing).await == count).then_some(())).await;
    };
    until_missing(2).await;
    assert_eq!(dead_letter_keys(&brew, consumer).await, ["cup-2", "cup-3"]);

    brew.run(&format!("dlq discard --of {consumer} --key cup-2 --why obsolete")).await;
    until_missing(1).await;
    assert_eq!(dead_letter_keys(&brew, consumer).await, ["cup-3"]);
}
