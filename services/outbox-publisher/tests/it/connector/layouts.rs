//! The stream and the spill both follow the outbox's stored layouts and cluster.

use std::{collections::BTreeMap, time::Duration};

use messaging::admin;
use testkit::{move_outbox, read_by_layout, store_cut, until};

use crate::{captured::Captured, common::terminate};

const KEYS: usize = 30;
const IS_SPILL_EMPTY: &str = "not exists (select from brew.outbox where published_at is null)";

/// Inserts one event for each key, with `round` as its payload, and waits until the stream has passed them.
async fn insert_round(fixture: &Captured, round: usize) {
    let insert = format!(
        "insert into outbox select gen_random_uuid(), 'TOPIC', 'k' || n, '', '{round}'
           from generate_series(1, {KEYS}) n"
    );
    fixture.execute(&insert).await;
    fixture.until_confirmed().await;
}

/// Asserts that every key has exactly these payloads, in order and where the stored layout puts them.
async fn assert_rounds(fixture: &Captured, expected: &str) {
    let mut found: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
    for record in read_by_layout(&fixture.outbox().await, &fixture.kafka, &fixture.topic).await {
        found.entry(record.key).or_default().extend(record.payload);
    }
    assert_eq!(Vec::from_iter(found.into_values()), vec![expected.as_bytes(); KEYS]);
}

#[tokio::test]
async fn keys_move_only_at_a_cut_and_a_restore_of_the_old_count_stops_the_topic() {
    let fixture = Captured::new("").await;
    let publisher = fixture.publisher(&[]);
    insert_round(&fixture, 1).await;
    admin::add_partitions(&fixture.kafka, &fixture.topic, 9).await.unwrap();
    terminate(publisher).await;
    let publisher = fixture.publisher(&[]);
    insert_round(&fixture, 2).await;
    fixture.until_true(IS_SPILL_EMPTY).await;
    assert_rounds(&fixture, "12").await;

    // The third round spills before the cut, and is sent after it.
    fixture.execute("update brew.outbox_control set paused_at = now(), paused_by = 'a test'").await;
    insert_round(&fixture, 3).await;
    store_cut(&mut fixture.outbox().await, &fixture.kafka, &fixture.topic).await;
    fixture.execute("update brew.outbox_control set paused_at = null, paused_by = null").await;
    fixture.until_true(IS_SPILL_EMPTY).await;
    let spilled = fixture.spilled().await;
    insert_round(&fixture, 4).await;
    assert_eq!(fixture.spilled().await, spilled);
    assert_rounds(&fixture, "1234").await;

    let restore = "update brew.outbox_topics set partitions = 6, cuts = '[]';
                   update brew.outbox_control set kafka_revision = kafka_revision + 1";
    fixture.execute(restore).await;
    insert_round(&fixture, 5).await;
    fixture.until_true("(select problem = 'restored' from brew.outbox_topics)").await;
    terminate(publisher).await;
    assert_eq!(fixture.records().await.len(), 4 * KEYS);
}

#[tokio::test]
async fn events_spill_while_the_outbox_belongs_to_another_cluster() {
    let fixture = Captured::new("").await;
    let admin_port = testkit::free_address();
    let publisher = fixture.publisher(&[("BREW__ADMIN__ADDRESS", &admin_port)]);
    insert_round(&fixture, 1).await;

    let mut outbox = fixture.outbox().await;
    move_outbox(&mut outbox, "elsewhere").await;
    insert_round(&fixture, 2).await;
    let readiness = async || testkit::http_get(&admin_port, "/readyz").await;
    until("the other cluster", async || readiness().await.filter(|page| page.contains("cluster elsewhere")))
        .await;
    terminate(publisher).await;
    assert!(fixture.command("--exit-when-drained").await.unwrap_err().contains("brewctl outbox move"));
    assert_eq!((fixture.spilled().await, fixture.records().await.len()), (KEYS as i64, KEYS));

    let own = admin::cluster_id(&fixture.kafka, Duration::from_secs(30)).await.unwrap().unwrap();
    move_outbox(&mut outbox, &own).await;
    fixture.command("--exit-when-drained").await.unwrap();
    assert_rounds(&fixture, "12").await;
}
