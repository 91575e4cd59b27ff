//! What `brewctl outbox find` and `verify` report about a key that has follow-ups.

use serde_json::{Value, json};
use testkit::{TestDatabase, run_to_end};

use crate::{brewctl::brewctl, console::Console, shop::BREW};

/// A consumer reads `ratings` and writes follow-ups to `points`. The consumer `next` reads those.
struct Loyalty {
    database: TestDatabase,
    ratings: String,
    points: String,
}

impl Loyalty {
    /// Row 1 is a rating of the key `7`. The consumer has applied it, and has awarded 100 points in row 2.
    async fn new() -> Self {
        let database = testkit::database([outbox::migrations("loyalty"), inbox::migrations()].concat()).await;
        let ratings = testkit::topic(&testkit::kafka(), None).await;
        let points = testkit::topic(&testkit::kafka(), None).await;
        let loyalty = Self { database, ratings, points };

        loyalty.rate("7").await;
        loyalty.apply("app", 1).await;
        loyalty.award(100).await;
        loyalty
    }

    async fn write(&self, sql: &str) {
        self.database.execute(sql).await;
        testkit::drain(&self.database.url, &testkit::kafka()).await;
    }

    async fn rate(&self, key: &str) {
        self.write(&format!("select outbox_append('{key}', '{}', '5')", self.ratings)).await;
    }

    /// Each call writes a follow-up of row 1, with the same event id.
    async fn award(&self, amount: u32) {
        let points = &self.points;
        self.write(&format!(
            "select outbox_follow_up('app', event_id::text, '7', '{points}', '{amount}', 'earned')
               from outbox where id = 1"
        ))
        .await;
    }

    async fn apply(&self, consumer: &str, row: u32) {
        let accept =
            format!("select inbox_accept('{consumer}', event_id::text) from outbox where id = {row}");
        self.database.execute(&accept).await;
    }

    async fn json(&self, command: &str) -> Value {
        serde_json::from_str(&brewctl(&self.database, &format!("outbox {command} --json")).await.unwrap())
            .unwrap()
    }

    /// Returns the value at the JSON pointer `field` of each event that `outbox find QUERY` finds.
    async fn find(&self, query: &str, field: &str) -> Value {
        let found = self.json(&format!("find {query}")).await;
        found["events"].as_array().unwrap().iter().map(|event| json!(event.pointer(field))).collect()
    }

    /// Returns the standard output and the standard error of a successful command.
    async fn text(&self, command: &str) -> String {
        let settings = [("DATABASE_URL", &*self.database.url), ("KAFKA_BROKERS", &testkit::kafka().brokers)];
        let run = run_to_end(BREW, &Vec::from_iter(command.split(' ')), &settings).await;
        assert!(run.status.success(), "{run:?}");
        String::from_utf8([run.stdout, run.stderr].concat()).unwrap()
    }
}

#[tokio::test]
async fn find_and_verify_report_one_id_with_two_payloads() {
    let loyalty = Loyalty::new().await;
    loyalty.apply("next", 2).await;
    loyalty.award(100).await;
    assert_eq!(loyalty.json("verify").await["conflicts"], 0, "an equal payload is an ordinary duplicate");
    assert_eq!(loyalty.find("7", "/verdicts/0/outcome").await, json!(["applied", "applied", "applied"]));

    loyalty.award(10).await;
    let outcomes = loyalty.find("7", "/verdicts/0/outcome").await;
    assert_eq!(outcomes, json!(["applied", "applied", "applied", "duplicate"]));
    assert_eq!(loyalty.find("7", "/conflicts/0/outbox_id").await, json!([null, 4, 4, 2]));
    assert_eq!(loyalty.find("4", "/conflicts").await, json!([[{"outbox_id": 2, "record": null}]]));
    let report = loyalty.json("verify").await;
    assert_eq!(
        [&report["verified"], &report["conflicts"], &report["conflicting_ids"][0]["outbox_id"]],
        [4, 1, 4]
    );

    let verified = loyalty.text("outbox verify").await;
    let advised = |output: &str, command: &str| {
        let (_, rest) = output.split_once(&format!("run: brewctl {command}")).expect(output);
        format!("{command}{}", rest.lines().next().unwrap())
    };
    let found = loyalty.text(&advised(&verified, "outbox find")).await;
    assert!(
        found.contains("conflict   row 2 has the same id") && found.contains("next: duplicate"),
        "{found}"
    );
    for output in [verified, found] {
        assert_eq!(
            advised(&output, "inbox replay"),
            "inbox replay --of app --since TIME --follow-ups new --dry-run"
        );
    }

    // After a restore or after pruning, only Kafka has the first payload.
    loyalty.database.execute("delete from outbox where id in (2, 3)").await;
    assert_eq!(loyalty.json("verify").await["conflicts"], 1);
    assert_eq!(loyalty.find("4", "/verdicts/0/outcome").await, json!(["duplicate"]));
    assert!(loyalty.find("4", "/conflicts/0/record").await[0].as_str().unwrap().starts_with(&loyalty.points));

    let console = Console::start(&loyalty.database.url, &testkit::kafka().brokers, &[]).await;
    let page = console.page(&format!("/find?outbox={}&row=4", loyalty.database.name())).await;
    assert!(page.contains("another payload") && page.contains("app wrote this follow-up"), "{page}");
}

#[tokio::test]
async fn find_does_not_guess_which_payload_a_late_consumer_has_applied() {
    let loyalty = Loyalty::new().await;
    loyalty.award(10).await;
    loyalty.apply("next", 2).await;
    let either = "applied one of the payloads";
    assert_eq!(loyalty.find("7", "/verdicts/0/outcome").await, json!(["applied", either, either]));

    // The same holds for a row that was edited and republished.
    loyalty.database.execute("update outbox set payload = '4' where id = 1").await;
    loyalty.text("outbox republish --id 1 --why edited").await;
    testkit::drain(&loyalty.database.url, &testkit::kafka()).await;
    assert_eq!(loyalty.find("1", "/verdicts/0/outcome").await, json!([either]));
    assert_eq!(loyalty.json("verify").await["conflicts"], 2);
}

#[tokio::test]
async fn find_tells_matches_apart_and_shows_times_and_causes() {
    let loyalty = Loyalty::new().await;
    let (ratings, points) = (&loyalty.ratings, &loyalty.points);
    loyalty
        .write(&format!("select outbox_append('other', '{ratings}', '1') from generate_series(3, 7)"))
        .await;
    loyalty
        .write(&format!(
            "select outbox_schedule_follow_up('app', 'it''s 1', 'k', now(), '7', '{points}', '1')"
        ))
        .await;
    loyalty
        .database
        .execute("update processed_outbox_ids set processed_at = '2027-01-02 03:04:05.678Z'")
        .await;

    assert_eq!(loyalty.find("7", "/aggregate_id").await, json!(["7", "7", "7", "other"]));
    assert_eq!(loyalty.find("7", "/matched_by").await, json!(["key", "key", "key", "row-id"]));
    let rating = loyalty.find("1", "/event_id").await[0].as_str().unwrap().to_owned();
    assert_eq!(loyalty.find(&rating, "/matched_by").await, json!(["event-id"]));
    assert_eq!(loyalty.find("7", "/cause/id").await, json!([null, rating, "it's 1", null]));
    assert_eq!(loyalty.find("1", "/verdicts/0/applied_at").await, json!(["2027-01-02T03:04:05.678Z"]));

    let found = loyalty.text("outbox find 7").await;
    assert!(found.contains("app: applied\n           at 2027-01-02T03:04:05.678Z\n"), "{found}");
    assert!(found.contains(&format!("cause      event {rating}, applied by app\n")), "{found}");
    assert!(found.contains("match      key\n") && found.contains("match      row id\n"), "{found}");
    assert!(testkit::read(points).await.iter().all(|record| record.header("outbox-cause").is_none()));

    // The key's newer events do not displace the row.
    loyalty.write(&format!("select outbox_append('7', '{ratings}', '1') from generate_series(1, 25)")).await;
    assert_eq!(loyalty.find("7", "/outbox_id").await[19], 7);
}

#[tokio::test]
async fn applied_by_ignores_follow_ups_and_another_keys_row() {
    let loyalty = Loyalty::new().await;
    let (ratings, points) = (&loyalty.ratings, &loyalty.points);
    loyalty.write(&format!("select outbox_append('7', '{points}', '1')")).await;
    loyalty
        .write(&format!("select outbox_append('other', '{ratings}', '1') from generate_series(4, 7)"))
        .await;

    let found = loyalty.text("outbox find 7 --applied-by app").await;
    assert!(found.contains(&format!("app is not known to read {points}")), "{found}");
}

/// Each command waits for its 30 seconds.
#[tokio::test]
async fn applied_by_fails_unless_the_newest_event_of_the_consumers_topics_is_applied() {
    let loyalty = Loyalty::new().await;
    loyalty.apply("next", 2).await;
    loyalty.rate("7").await;
    loyalty.award(10).await;

    let refusal = async |consumer: &str| {
        brewctl(&loyalty.database, &format!("outbox find 7 --applied-by {consumer}")).await.unwrap_err()
    };
    let (app, next, unknown) = tokio::join!(refusal("app"), refusal("next"), refusal("unknown"));
    assert!(
        app.contains(&format!("no consumer app is known to read the topic {}", loyalty.ratings)),
        "{app}"
    );
    assert!(next.contains("the event is duplicate at next"), "{next}");
    assert!(unknown.contains("no consumer unknown is known"), "{unknown}");
}
