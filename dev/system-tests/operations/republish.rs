//! Which rows `brewctl outbox republish` and the console select, and which they refuse.

use serde_json::{Value, json};
use testkit::{TestDatabase, run_to_end};

use crate::{brewctl::brewctl, console::Console, shop::BREW};

const PENDING: &str = "select count(*) from outbox where published_at is null";

/// Has one row for each of `ages`, with a key of its own. The row was created and marked at that age, but never sent.
async fn outbox_with(ages: &str) -> TestDatabase {
    let database = testkit::database(outbox::migrations("loans")).await;
    let topic = testkit::topic(&testkit::kafka(), None).await;
    let rows = format!(
        "insert into outbox (aggregate_id, topic, payload, created_at, published_at)
         select age::text, '{topic}', '1', now() - age, now() - age from unnest('{{{ages}}}'::interval[]) age"
    );
    database.execute(&rows).await;
    database
}

/// Returns the standard output and the standard error of a successful `outbox republish`.
async fn republish(database: &TestDatabase, options: &str) -> String {
    let arguments = format!("outbox republish --why test {options}");
    let settings = [("DATABASE_URL", &*database.url), ("KAFKA_BROKERS", &testkit::kafka().brokers)];
    let run = run_to_end(BREW, &Vec::from_iter(arguments.split(' ')), &settings).await;
    assert!(run.status.success(), "{run:?}");
    String::from_utf8([run.stdout, run.stderr].concat()).unwrap()
}

#[tokio::test]
async fn old_rows_need_even_if_pruned() {
    let database = outbox_with("60 days, 15 days, 13 days").await;
    // An earlier republish does not make an event younger.
    database.execute("update outbox set published_at = now() where id = 1").await;

    for (options, old) in
        [("--since 90d --why test", 2), ("--since 90d --dry-run", 2), ("--id 1,3 --why test", 1)]
    {
        let refusal = brewctl(&database, &format!("outbox republish {options}")).await.unwrap_err();
        assert!(refusal.contains(&format!("{old} selected row(s) are over 14 days old")), "{refusal}");
        assert!(refusal.contains("--even-if-pruned"), "{refusal}");
    }
    assert_eq!(database.number(PENDING).await, 0);
    assert_eq!(database.number("select count(*) from outbox_decisions").await, 0);

    assert!(republish(&database, "--since 14d --dry-run").await.starts_with("would republish 1 row(s)"));
    let forced = republish(&database, "--since 90d --even-if-pruned").await;
    assert!(
        forced.starts_with("republishing 3 row(s)") && forced.contains("warning: 2 selected"),
        "{forced}"
    );
    assert_eq!(database.number(PENDING).await, 3);
}

#[tokio::test]
async fn console_refuses_to_republish_old_rows() {
    let database = outbox_with("60 days, 1 day").await;
    let console = Console::start(&database.url, &testkit::kafka().brokers, &[]).await;
    let act = async |ids: &[&str], dry_run: bool| {
        let targets = Value::from_iter(
            ids.iter().map(|id| json!({"kind": "row", "source": database.name(), "id": id})),
        );
        let request =
            json!({"action": "republish", "targets": targets, "reason": "test", "dry_run": dry_run});
        console.post("/api/v1/actions").json(&request).send().await.unwrap().json::<Value>().await.unwrap()
    };

    for dry_run in [true, false] {
        let outcomes = act(&["1", "2"], dry_run).await;
        assert_eq!([&outcomes[0]["changed"], &outcomes[1]["changed"]], [false, false], "{outcomes}");
        assert!(outcomes[0]["effect"].as_str().unwrap().contains("--even-if-pruned"), "{outcomes}");
    }
    let form = console.post("/actions/confirm").header("content-type", "application/x-www-form-urlencoded");
    let page = form.body(format!("action=republish&row=1+{}", database.name())).send().await.unwrap();
    let page = page.text().await.unwrap();
    assert!(page.contains("over 14 days old") && !page.contains("skip it as a duplicate"), "{page}");
    assert_eq!(database.number(PENDING).await, 0);

    assert_eq!(act(&["2"], false).await[0]["changed"], true);
}

#[tokio::test]
async fn verify_advises_a_republish_that_accepts_old_rows() {
    let database = outbox_with("60 days, 1 day").await;

    let report = brewctl(&database, "outbox verify --since 2d").await.unwrap_err();
    assert!(report.contains("outbox republish") && !report.contains("--even-if-pruned"), "{report}");

    let report = brewctl(&database, "outbox verify").await.unwrap_err();
    assert!(report.contains("1 selected row(s) are over 14 days old"), "{report}");
    let command = report.lines().find_map(|line| line.trim().strip_prefix("brewctl ")).expect(&report);
    assert_eq!(brewctl(&database, command).await.unwrap(), "republishing 2 row(s)\n");
}

#[tokio::test]
async fn republish_selects_the_listed_rows_each_time() {
    let database = outbox_with("5 hours, 3 hours, 150 minutes, 1 hour").await;
    let range = "--since 4h --until 2h";
    let listed = brewctl(&database, &format!("outbox list --json {range}")).await.unwrap();
    let listed: Value = serde_json::from_str(&listed).unwrap();
    let listed = Vec::from_iter(listed["events"].as_array().unwrap().iter().map(|row| &row["outbox_id"]));
    assert_eq!(json!(listed), json!([3, 2]));

    for _ in 0..2 {
        assert!(republish(&database, range).await.starts_with("republishing 2 row(s)"));
        assert_eq!(database.number(&format!("{PENDING} and id in (2, 3)")).await, 2);
        let repeat = republish(&database, range).await;
        assert!(repeat.contains("2 more row(s) match, but are already pending"), "{repeat}");
        testkit::drain(&database.url, &testkit::kafka()).await;
    }

    // Rows 2 and 3 have now been published long after their creation, as after a backlog.
    let by_creation = republish(&database, "--since 2h --dry-run").await;
    assert!(by_creation.starts_with("would republish 1 row(s)"), "{by_creation}");
    assert!(by_creation.contains("2 row(s) were created before --since"), "{by_creation}");
    assert!(
        republish(&database, "--published-since 2h --dry-run").await.starts_with("would republish 3 row(s)")
    );
    assert!(republish(&database, "--published-until 2h").await.starts_with("republishing 1 row(s)"));
}

/// The check for compacted topics must read the same rows as the change.
#[tokio::test]
async fn superseded_rows_are_found_by_their_creation_time() {
    let database = outbox_with("3 hours, 1 hour").await;
    database.execute("update outbox set aggregate_id = 'tea', published_at = now()").await;
    let client = database.client().await;
    let two_hours_ago = Some(operations::timestamp::parse("2h").unwrap());

    let older = outbox::admin::Selection { until: two_hours_ago, ..Default::default() };
    assert_eq!(outbox::admin::superseded_topics(&client, &older).await.unwrap().len(), 1);
    let both = outbox::admin::Selection { published_since: two_hours_ago, ..Default::default() };
    assert!(outbox::admin::superseded_topics(&client, &both).await.unwrap().is_empty());
}
