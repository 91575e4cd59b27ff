//! Exactly-once delivery must not confuse two outboxes that have the same name or are in the same database. Outboxes
//! with the same name share a progress topic, in which publishers record the rows that they have sent. Different
//! outboxes use the same row ids. A publisher must therefore match both a row's id and its event id in the progress
//! topic before it treats the row as sent.

use testkit::run_to_end;

use crate::{
    common::{PROGRAM, Stage, terminate},
    support::run,
};

/// Creates two outboxes with the same name. The second has 100 pending rows, and the first has published rows with the
/// same ids.
async fn outboxes_with_one_name() -> (Stage, Stage) {
    let (first, mut second) =
        (Stage::exactly_once(testkit::kafka()).await, Stage::polling(testkit::kafka()).await);
    let name = first.database.client().await.query_one("select outbox_source_name()", &[]).await.unwrap();
    second.database.execute(&format!("select outbox_set_source('{}')", name.get::<_, &str>(0))).await;
    second.delivery = first.delivery;
    for stage in [&first, &second, &first] {
        stage.append(100, 10).await;
    }
    first.drain().await;
    (first, second)
}

#[tokio::test]
async fn exactly_once_loses_no_event_if_two_outboxes_have_the_same_name() {
    let (first, second) = outboxes_with_one_name().await;
    second.drain().await;
    first.append(100, 10).await;
    first.drain().await;
    for (stage, events) in [(first, 300), (second, 100)] {
        let history = stage.assert_delivered().await;
        assert_eq!((history.ids.len(), history.repeats), (events, 0));
    }
}

#[tokio::test]
async fn doctor_reports_two_outboxes_with_the_same_name_until_one_is_renamed() {
    let (first, second) = outboxes_with_one_name().await;
    first.doctor(&[]).await.unwrap();
    assert!(second.doctor(&[]).await.unwrap_err().contains("brewctl outbox rename"));
    let env = [
        ("DATABASE_URL", second.database.url.as_str()),
        ("KAFKA_BROKERS", &second.kafka.brokers),
        ("BREW__SOURCES__DEFAULT__DELIVERY", "exactly-once"),
    ];
    let log = run_to_end(PROGRAM, &["--exit-when-drained"], &env).await;
    assert!(format!("{log:?}").contains("another outbox"), "{log:?}");

    let name = second.database.name().replace('_', "-");
    let brew = std::path::Path::new(PROGRAM).with_file_name("brew");
    let rename = async || run_to_end(brew.to_str().unwrap(), &["outbox", "rename", &name], &env).await;
    second.append(100, 10).await;
    let publisher = second.publisher(&[]);
    second.until_published().await;
    assert!(String::from_utf8(rename().await.stderr).unwrap().contains("stop"), "a lane is in use");
    terminate(publisher).await;
    testkit::until("the rename", async || rename().await.status.success().then_some(())).await;
    testkit::progress_topic(&second.kafka, &name).await;
    second.append(100, 10).await;
    second.drain().await;
    second.doctor(&[]).await.unwrap();
    assert_eq!(second.assert_delivered().await.repeats, 0);
    assert_eq!(second.number("select count(*) from outbox_decisions where action = 'rename'").await, 1);
}

#[tokio::test]
async fn outboxes_in_two_schemas_of_one_database_are_both_published() {
    let first = Stage::exactly_once(testkit::kafka()).await;
    let (url, name) =
        (format!("{}?schema=other", first.database.url), first.database.name().replace('_', "-"));
    run(&url, &format!("migrate --name {name}")).await.unwrap();
    testkit::progress_topic(&first.kafka, &name).await;
    let _first = first.publisher(&[]);
    first.append(1, 1).await;
    first.until_published().await;

    first.number(&format!("select other.outbox_append('order-0', '{}', '{{}}')", first.topic)).await;
    let _second = first.publisher(&[("BREW__SOURCES__SHOP__URL", &url)]);
    let published =
        async || (first.number("select count(published_at) from other.outbox").await == 1).then_some(());
    testkit::until("the second outbox", published).await;
}
