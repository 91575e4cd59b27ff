//! Tests that a fetch of large rows transfers less than 1.25 times the batch's byte limit from Postgres.

use outbox::{Session, migrations};
use testkit::{Proxy, session_options, settle_all};

use crate::claims::claim_pending;

const BATCH_BYTES: usize = 8 << 20;
const MAX_ROWS: i64 = 4000;

#[tokio::test]
async fn fetch_of_large_rows_transfers_less_than_125_percent_of_the_batch_byte_limit() {
    let compressed = "repeat('x', 400000)";
    let uncompressed = "(select string_agg(md5(n::text), '') from generate_series(1, 12500) n)";
    let requeue = "insert into outbox_recalled select shard, id, created_at from outbox";
    for (text, then) in [(compressed, ""), (uncompressed, ""), (compressed, requeue)] {
        let database = testkit::database(migrations("shop")).await;
        let fill = format!(
            "insert into outbox (aggregate_id, topic, payload)
             select 'a-' || n % 7, 't', to_jsonb({text}) from generate_series(1, 80) n; {then}"
        );
        database.execute(&fill).await;
        let proxy = Proxy::start().await;
        let options = session_options(&proxy.url_for(&database.url));
        let mut marked = 0;
        while marked < 80 {
            // Use a new `Session` for each batch. That is the worst case, because a new `Session` has no estimate of
            // how many rows fit in a batch.
            let (mut session, before) = (Session::connect(&options).await.unwrap(), proxy.reply_bytes());
            marked += settle_all(claim_pending(&mut session, MAX_ROWS).await).await;
            let sent = proxy.reply_bytes() - before;
            assert!(sent < BATCH_BYTES * 5 / 4, "{sent} bytes for one batch of {text} {then}");
        }
    }
}
