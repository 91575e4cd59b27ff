//! Tests how CDC marks rows as published. CDC can read a row from the WAL before the row is visible in the table, for
//! example while the row's commit waits for a synchronous Postgres standby.

use outbox::{
    cdc::{Mark, Marks},
    migrations,
};
use testkit::session_options;
use tokio_postgres::Client;

async fn insert(client: &Client) -> Mark {
    let insert = "insert into outbox (aggregate_id, topic, payload) values ('a', 't', '{}')
                  returning id, created_at, pg_current_xact_id()::text::bigint";
    let row = client.query_one(insert, &[]).await.unwrap();
    let xid: i64 = row.get(2);
    Mark { id: row.get(0), created_at: row.get(1), xid: u32::try_from(xid).unwrap() }
}

/// A deleted row never becomes visible, so CDC must skip it instead of retrying forever.
#[tokio::test]
async fn cdc_retries_marking_a_row_until_the_row_is_visible() {
    let database = testkit::database(migrations("shop")).await;
    let (late, client) = (database.client().await, database.client().await);
    client.batch_execute("update outbox_stream set marked_lsn = '0/0'").await.unwrap();
    let mut marks = Marks::connect(&session_options(&database.url)).await.unwrap();
    let published = "select count(*) from outbox where published_at is not null";

    let visible = insert(&client).await;
    late.batch_execute("begin").await.unwrap();
    let invisible = insert(&late).await;
    marks.add(&[visible, invisible], Some(7));
    assert_eq!(marks.mark().await.unwrap(), None, "one row is not visible yet");
    assert_eq!((marks.len(), database.number(published).await), (1, 1));
    assert_eq!(marks.mark().await.unwrap(), None, "the row is still not visible");
    late.batch_execute("commit").await.unwrap();
    assert_eq!(marks.mark().await.unwrap(), Some(7));
    assert_eq!((marks.len(), database.number(published).await), (0, 2));

    let deleted = insert(&client).await;
    client.batch_execute("delete from outbox where published_at is null").await.unwrap();
    marks.add(&[deleted, visible], Some(9));
    // While an older transaction is open, `mark` must assume that the missing row is uncommitted rather than deleted.
    // Another test may have such a transaction open in another database, so retry.
    let marked = testkit::until("the deleted row to be skipped", async || marks.mark().await.unwrap()).await;
    assert_eq!(marked, 9, "a deleted row does not hold back the LSN");
    let saved = "select count(*) from outbox_stream where marked_lsn = '0/9'";
    assert_eq!(database.number(saved).await, 1);
}
