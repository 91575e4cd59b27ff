//! The `brewctl outbox` commands with which an operator resolves parked rows and pauses an outbox. A parked row is an
//! outbox row that cannot be sent, and waits for an operator's decision.

use serde_json::Value;

use crate::harness::Lab;

#[tokio::test]
async fn a_parked_row_is_listed_explained_and_resolved() {
    let lab = &Lab::for_shop().await;
    for step in ["local up", "lab db-init", "lab topic-create"] {
        lab.brew(step).await;
    }
    let (server, _) = lab.database.rsplit_once('/').unwrap();
    let database = testkit::TestDatabase { url: format!("{server}/order_service") };
    let rows = "insert into outbox (aggregate_id, topic, payload) values
                    ('order-1', 'no topic', '{}'), ('order-1', 'brew.orders.v1', '{}'),
                    (E'order-2\\x1b[2J', 'no topic', '{}')";
    database.client().await.batch_execute(rows).await.unwrap();
    lab.brew("lab run-publisher").await;
    let parked =
        async || -> Vec<Value> { serde_json::from_str(&lab.brew("outbox parked --json").await).unwrap() };
    let found = parked().await;
    assert_eq!((found.len(), &found[0]["behind"]), (2, &1.into()), "{found:?}");
    assert!(lab.brew("outbox explain 2").await.contains("row 1 of its aggregate"));
    assert!(lab.brew("outbox parked").await.contains("no topic"));
    for command in ["outbox parked", "outbox explain 3"] {
        assert!(
            lab.brew(command).await.contains("order-2 [2J"),
            "{command} must replace the escape character"
        );
    }

    assert_ne!(lab.try_brew("outbox discard 1", None).await.0, Some(0), "without a reason");
    assert!(lab.brew("outbox redrive --all --dry-run").await.contains("would redrive row 3 of order-2 [2J"));
    for (verb, action) in [("redrive", "redrive"), ("retry", "redrive"), ("skip", "discard")] {
        let output = lab.brew(&format!("outbox {verb} --key order-1 --dry-run")).await;
        assert!(output.contains(&format!("would {action} row 1 ")) && !output.contains("row 3"), "{output}");
    }
    assert_eq!(parked().await.len(), 2, "a dry run does nothing");
    lab.brew("outbox discard 1 --why mistyped").await;
    lab.brew("outbox skip-head 3 --why later").await;
    lab.brew("lab run-publisher").await;
    assert_eq!(
        database.number("select count(published_at) from outbox").await,
        1,
        "the blocked row must be published"
    );

    lab.brew("outbox pause --why move").await;
    assert!(lab.brew("outbox status").await.contains("order-service, paused"));
    lab.brew("outbox resume").await;
    let decisions = "select count(*) from outbox_decisions where why in ('mistyped', 'later', 'move')";
    assert_eq!(database.number(decisions).await, 3);
    lab.brew("local reset").await;
}
