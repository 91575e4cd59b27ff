//! Tests against a real Postgres and a real Kafka, which check that no event is lost or reordered.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may panic")]

mod conformance;
mod embedded;
mod faults;
mod replicas;
mod rows;
mod wake;
#[path = "../../examples/whole_way.rs"]
#[allow(dead_code, reason = "the test does not call the example's `main`")]
mod whole_way;

#[tokio::test]
async fn end_to_end_example_publishes_and_applies_one_event() {
    let database = testkit::database(Vec::new()).await;
    assert_eq!(whole_way::whole_way(&database.url).await.unwrap(), (1, 1));
    assert_eq!(database.number("select count(*) from shelf where holder = 'Ada'").await, 1);
}
