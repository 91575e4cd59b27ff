//! The publisher maintains the outbox's daily partitions while it publishes.

use nix::sys::signal::Signal;
use testkit::{Service, history};

use crate::{
    common::PROGRAM,
    support::{fill, pending},
};

#[tokio::test]
async fn rows_are_published_once_even_if_they_are_moved_out_of_the_default_partition() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    database.drop_days().await;
    fill(&database, &topic, 300).await;
    let settings =
        [("BREW__SOURCES__SHOP__URL", database.url.as_str()), ("BREW__KAFKA__BROKERS", &kafka.brokers)];
    let service = Service::start(PROGRAM, &["--batch-size", "10"], &settings);
    testkit::until("all rows to be published and moved", async || {
        let in_default = database.number("select count(*) from outbox_default").await;
        (in_default == 0 && pending(&database).await == 0).then_some(())
    })
    .await;
    service.signal(Signal::SIGTERM);
    assert!(service.ended().await.success());
    let history = history(&testkit::read(&topic).await);
    assert_eq!((history.ids.len(), history.repeats), (300, 0));
    assert_eq!(history.out_of_order(), [""; 0]);
}
