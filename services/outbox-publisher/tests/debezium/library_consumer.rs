//! Tests that `brew_outbox::Consumer` can read records from a real Debezium connector.

use brew_outbox::{Consumer, Message, consumer::each, sea_orm::ConnectionTrait};

use crate::{
    bridged::{Bridged, DEBEZIUM_TABLE},
    connect::{Connect, connector_properties, create_slots},
};

#[tokio::test]
async fn library_consumer_applies_each_event_once_although_two_connectors_send_it() {
    let fixture = Bridged::new(&format!("{DEBEZIUM_TABLE} create table seen (number integer)")).await;
    let (names, folder) = (["first", "second"], tempfile::tempdir().unwrap());
    let files = names.map(|name| folder.path().join(name));
    for (name, file) in names.iter().zip(&files) {
        let routing = "transforms.outbox.route.topic.replacement=${routedByValue}";
        std::fs::write(file, connector_properties(name, "outbox") + routing).unwrap();
    }
    create_slots(&fixture.database, &names).await;
    // The event with the number 0 is a tombstone.
    fixture
        .execute(
            "insert into outbox (aggregatetype, aggregateid, type, payload)
             select 'TOPIC', n % 7, 'made', to_jsonb(nullif(n, 0)) from generate_series(0, 99) n",
        )
        .await;
    let connect = Connect::start(&fixture.database, &files, "");
    testkit::until("both copies", async || (testkit::read(&fixture.topic).await.len() == 200).then_some(()))
        .await;
    drop(connect);

    fixture.run("migrate --inbox --no-outbox").await.unwrap();
    let pool = testkit::TestDatabase { url: fixture.url.clone() }.application_pool().await;
    let handler = each(async |tx, message: Message<'_, Option<i32>>| {
        tx.execute_unprepared(&format!("insert into public.seen values ({})", message.event.unwrap_or(0)))
            .await?;
        Ok(())
    });
    let consumer = Consumer::new("reader", &pool, &testkit::kafka(), &[&fixture.topic]).event_id_header("id");
    let consumed = consumer.drain(handler).await.unwrap();
    assert_eq!((consumed.records, consumed.dead_letters), (200, 0));
    let once_each = "select count(*) from (select from seen group by number having count(*) = 1) numbers";
    assert_eq!(fixture.database.number(once_each).await, 100);
}
