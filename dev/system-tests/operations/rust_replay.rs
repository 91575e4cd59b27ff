//! Takes Rust's `Consumer` through `brewctl inbox replay` and `brewctl inbox rename`.

use brew_outbox::{
    Consumer, Error, Event, Message, append,
    consumer::{StopReason, each},
    is_replay,
    sea_orm::ConnectionTrait,
};
use events::header;
use messaging::{Headers, Record};

use crate::brewctl::brewctl;

#[tokio::test]
async fn rust_consumer_corrects_its_follow_ups_in_a_replay_and_survives_a_rename() {
    let database = testkit::database([outbox::migrations("loyalty"), inbox::migrations()].concat()).await;
    database.execute("create table emails ()").await;
    let (pool, kafka) = (database.application_pool().await, testkit::kafka());
    let topic = testkit::topic(&kafka, None).await;
    let (name, new_name): (&str, &str) = (format!("{topic}-a").leak(), format!("{topic}-b").leak());

    let rate = async |key: &str, id: &str| {
        let headers = Headers::default().with(header::EVENT_ID, id);
        testkit::send(&kafka, vec![Record::new(&topic, key.as_bytes(), b"5", headers)]).await;
    };
    let award = async |name: &'static str, points: i32| {
        let handler = each(async |tx, rating: Message<'_, u8>| {
            let cause = rating.envelope.event_id.0;
            if !is_replay(tx, name, cause).await? {
                tx.execute_unprepared("insert into emails default values").await?;
            }
            append(
                tx,
                Event::json("points", &rating.envelope.aggregate_id, &points)?.follow_up(name, cause)?,
            )
            .await?;
            Ok(())
        });
        Consumer::new(name, &pool, &kafka, &[&topic]).event_id_header(header::EVENT_ID).drain(handler).await
    };
    // The follow-ups, their distinct ids, and the emails.
    let counts = async || {
        [
            database.number("select count(*) from outbox").await,
            database.number("select count(distinct event_id) from outbox").await,
            database.number("select count(*) from emails").await,
        ]
    };

    for (key, id) in [("ann", "1"), ("ann", "2"), ("bob", "3")] {
        rate(key, id).await;
    }
    award(name, 100).await.unwrap();
    assert_eq!(counts().await, [3, 3, 3]);

    let replay = format!("inbox replay --of {name} --since 2020-01-01T00:00:00Z --why bug");
    brewctl(&database, &format!("{replay} --key bob --follow-ups skip")).await.unwrap();
    award(name, 10).await.unwrap();
    assert_eq!(counts().await, [4, 3, 3]);

    brewctl(&database, &format!("{replay} --key ann --follow-ups new")).await.unwrap();
    assert_eq!(database.number(&format!("select count(*) from inbox_awaiting_replay('{name}')")).await, 2);
    rate("ann", "4").await;
    award(name, 10).await.unwrap();
    assert_eq!(counts().await, [7, 6, 4]);

    brewctl(&database, &format!("inbox rename {new_name} --of {name}")).await.unwrap();
    rate("bob", "5").await;
    assert!(matches!(award(name, 10).await, Err(Error::Stopped(StopReason::Renamed { .. }))));
    award(new_name, 10).await.unwrap();
    assert_eq!(counts().await, [8, 7, 5]);
}
