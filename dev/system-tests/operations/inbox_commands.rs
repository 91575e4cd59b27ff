//! Tests of `brewctl inbox`, and of `brewctl dlq` on a receiver's database.

use events::header;
use messaging::{Header, Received, dead_letter::DeadLetters, group::Group};
use serde_json::Value;
use testkit::{Behaviour, Handler, run_to_end, until};

use crate::{
    brewctl::{brewctl, listed},
    receiver::Application,
    shop::BREW,
};

async fn register(app: &Application) {
    let insert = format!("insert into inbox_consumers values ('{}', array['{}'])", app.consumer, app.topic);
    app.database.execute(&insert).await;
}

/// Creates the state of a 1.2.0 receiver: `a=0` is rejected, and `a=1` to `a=3` are dead letters behind it.
async fn hold_key_with_dead_letters(app: &Application) {
    let Application { consumer, topic, .. } = app;
    let records = [0, 1, 2, 3].map(|offset: i64| Received {
        topic: topic.clone(),
        partition: 0,
        offset,
        key: b"a".to_vec(),
        payload: offset.to_string().into_bytes(),
        headers: vec![Header::new(header::EVENT_ID, Some(format!("a={offset}").as_bytes()))],
        ..Received::default()
    });

    let mut letters: Vec<_> =
        records.iter().map(|record| (record, format!("waits behind {topic}/0/0"))).collect();
    letters[0].1 = "rejected".to_owned();
    DeadLetters::new(&app.kafka, consumer).write(&mut letters).await.unwrap();

    let hold = format!(
        "insert into dead_letter_waits select '{consumer}', '{topic}', 'a', 0, generate_series(0, 3)"
    );
    app.database.execute(&hold).await;
}

async fn status(app: &Application) -> Value {
    let output = brewctl(&app.database, "inbox status --json").await.unwrap();
    serde_json::from_str::<Value>(&output).unwrap()[0].clone()
}

#[tokio::test]
async fn retry_and_skip_free_their_keys_and_resolve_their_dead_letters() {
    let app = Application::new().await;
    app.answer("bad", 422);
    app.send(&["a=bad", "a=1", "b=bad", "b=2"]).await;
    let _receiver = app.start_receiver(&[]);
    app.until_offset(4).await;
    let parked = "select count(dead_letter_offset) from inbox_waiting";
    until("two parked events", async || (app.database.number(parked).await == 2).then_some(())).await;

    let shown = status(&app).await;
    assert_eq!(shown["queued"], 2, "{shown}");
    assert_eq!(shown["events"][0]["blocks"], 1, "{shown}");
    let report = brewctl(&app.database, &format!("inbox verify --of {}", app.consumer)).await.unwrap();
    assert!(report.contains("4 waiting"), "{report}");

    app.handler.set_behaviour(|_| Behaviour::Apply);
    brewctl(&app.database, "inbox skip --key a --why test").await.unwrap();
    brewctl(&app.database, "inbox retry --all").await.unwrap();
    until("both keys", async || (app.applied().await == ["a=1", "b=bad", "b=2"]).then_some(())).await;

    let mut actions = listed(&app.database, "audit", "action").await;
    actions.sort();
    assert_eq!(actions, ["discard", "redrive", "retry", "skip"]);
}

#[tokio::test]
async fn discard_imports_the_successors() {
    let app = Application::new().await;
    register(&app).await;
    hold_key_with_dead_letters(&app).await;

    let discard = format!("dlq discard --topic {}.{}.dlq 0:0 0:2 --why test", app.topic, app.consumer);
    brewctl(&app.database, &discard).await.unwrap();
    assert_eq!(status(&app).await["queued"], 2);
}

#[tokio::test]
async fn status_offers_dlq_list_for_an_unregistered_consumer() {
    let app = Application::new().await;
    app.database.execute(&format!("select inbox_accept('{}', 'b=1')", app.consumer)).await;
    hold_key_with_dead_letters(&app).await;

    let shown = brewctl(&app.database, "inbox status").await.unwrap();
    assert!(shown.contains(&format!("brewctl dlq list --of {}", app.consumer)), "{shown}");
}

#[tokio::test]
async fn blocked_dead_letter_is_resolved_once_it_is_applied_and_retry_imports_the_others() {
    let app = Application::new().await;
    register(&app).await;
    hold_key_with_dead_letters(&app).await;

    app.database.execute(&format!("select inbox_accept('{}', 'a=1')", app.consumer)).await;
    app.database.execute("delete from dead_letter_waits where record_offset = 1").await;
    assert_eq!(listed(&app.database, "dlq list", "at").await, ["0:0", "0:2", "0:3"]);

    brewctl(&app.database, "inbox retry --key a").await.unwrap();
    assert_eq!(status(&app).await["queued"], 3);
}

#[tokio::test]
async fn consumer_is_paused_has_its_gap_accepted_and_is_retired() {
    let app = Application::new().await;
    let Application { database, consumer, topic, .. } = &app;
    register(&app).await;
    let prepare = format!(
        "select inbox_accept('{consumer}', 'a=1');
         insert into inbox_offsets (consumer, consumer_group, topic, partition, next_offset, gap)
         values ('{consumer}', '{consumer}', '{topic}', 0, 0, 'lost')"
    );
    database.execute(&prepare).await;

    let report = brewctl(database, &format!("inbox verify --of {consumer}")).await.unwrap_err();
    assert!(report.contains(&format!("gap in {topic}/0: lost")), "{report}");

    brewctl(database, "inbox pause").await.unwrap();
    brewctl(database, "inbox accept-gap --why test").await.unwrap();
    let shown = status(&app).await;
    assert_eq!(shown["is_paused"].as_bool(), Some(true));
    assert_eq!(shown["gaps"], serde_json::json!([]));

    brewctl(database, "inbox retire").await.unwrap();
    let refusal = brewctl(database, &format!("inbox resume --of {consumer}")).await.unwrap_err();
    assert!(refusal.contains("has no consumer"), "{refusal}");
    assert_eq!(database.number("select count(*) from processed_outbox_ids").await, 1);
}

#[tokio::test]
async fn dlq_refuses_the_inbox_of_another_consumer() {
    let app = Application::new().await;
    app.database.execute("select inbox_accept('another', 'a=1')").await;
    app.send(&["a=1"]).await;
    let group = Group::new(&app.kafka, &app.consumer).unwrap();
    testkit::commit(&group, [(&*app.topic, 0, 1)].into_iter().collect(), "").await;

    let discard = format!("dlq discard --of {} --all --why test", app.consumer);
    let refusal = brewctl(&app.database, &discard).await.unwrap_err();
    assert!(refusal.contains("is not the database of"), "{refusal}");
}

#[tokio::test]
async fn verify_finds_a_missing_event_and_rewinds_the_group_to_it() {
    // The consumer has applied three events, and has not read the fourth yet.
    let app = Application::new().await;
    let accept = format!("select inbox_accept('{}', 'a=' || n) from generate_series(1, 3) n", app.consumer);
    // A record that is older than the whole inbox would not be judged.
    app.database.execute(&accept).await;
    app.send(&["a=1", "a=2", "a=3", "a=4"]).await;
    let group = Group::new(&app.kafka, &app.consumer).unwrap();
    testkit::commit(&group, [(&*app.topic, 0, 3)].into_iter().collect(), "").await;

    let verify = format!("inbox verify --of {}", app.consumer);
    let report = brewctl(&app.database, &verify).await.unwrap();
    assert!(report.contains("3 applied, 0 missing"), "{report}");

    app.lose("a=2").await;
    let report = brewctl(&app.database, &verify).await.unwrap_err();
    assert!(report.contains("2 applied, 1 missing"), "{report}");
    assert_eq!(app.committed_offset().await, 3);

    brewctl(&app.database, &format!("{verify} --rewind")).await.unwrap();
    assert_eq!(app.committed_offset().await, 1);
}

/// Runs the self-test on a handler that rejects an unreadable event, and treats all others with `behaviour`. Returns
/// the names of the checks that failed.
async fn failed_checks(behaviour: Behaviour) -> Vec<String> {
    let database = testkit::database(inbox::migrations()).await;
    let handler = Handler::start(&database.url, "ratings").await;
    handler.set_behaviour(move |event| {
        if serde_json::from_str::<Value>(&event.body).is_ok() { behaviour } else { Behaviour::Answer(422) }
    });

    let count = "select count(*) from effects where body::jsonb ->> 'id' = $1";
    let url = handler.url.as_str();
    let arguments = ["inbox", "selftest", "--json", "--handler", url, "--table", "effects", "--count", count];
    let run = run_to_end(BREW, &arguments, &[("DATABASE_URL", &database.url)]).await;

    let mut checks: Vec<Value> = serde_json::from_slice(&run.stdout).unwrap_or_default();
    assert_eq!(checks.len(), 5, "{run:?}");
    checks.retain(|check| !check["holds"].as_bool().unwrap());
    assert_eq!(run.status.success(), checks.is_empty(), "{run:?}");
    checks.iter().map(|check| check["check"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn selftest_passes_a_correct_handler() {
    assert_eq!(failed_checks(Behaviour::Apply).await, Vec::<String>::new());
}

#[tokio::test]
async fn selftest_fails_a_handler_that_applies_duplicates() {
    assert_eq!(failed_checks(Behaviour::ApplyDuplicates).await, ["duplicates are skipped"]);
}
