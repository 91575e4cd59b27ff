//! Tests of `brewctl inbox verify` and `brewctl inbox selftest --handler`.

use messaging::Group;
use serde_json::Value;
use testkit::{Behaviour, Handler, run_to_end, until};

use crate::{brewctl::brewctl, receiver::Application, shop::BREW};

#[tokio::test]
async fn verify_finds_a_missing_event_and_rewinds_the_group_to_it() {
    // The consumer has applied three events, and has not read the fourth yet.
    let app = Application::new().await;
    app.send(&["a=1", "a=2", "a=3", "a=4"]).await;
    let accept = format!("select inbox_accept('{}', 'a=' || n) from generate_series(1, 3) n", app.consumer);
    app.database.execute(&accept).await;
    let group = Group::new(&app.kafka, &app.consumer).unwrap();
    let commit = async || group.commit([(&*app.topic, 0, 3)].into_iter().collect(), String::new()).await.ok();
    until("the group's coordinator", commit).await;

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
