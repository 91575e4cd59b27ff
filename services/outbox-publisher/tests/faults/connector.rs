//! Two replicas in connector mode lose nothing and keep each key's order, while writers keep inserting.

use nix::sys::signal::Signal;
use testkit::Broker;
use tokio_util::sync::CancellationToken;

use crate::{
    captured::Captured,
    support::{SHORT_TIMEOUTS, seeded_rng},
};

const SPILLING_HAS_ENDED: &str = "(select max(created_at) from brew.outbox) < now() - interval '3 s'
    and not exists (select from brew.outbox where published_at is null and discarded_at is null)";

#[tokio::test]
async fn connector_mode_survives_kills_freezes_and_a_rejected_row() {
    let mut rng = seeded_rng("connector mode");
    let fixture = Captured::new("").await;
    let stop = CancellationToken::new();
    let mut publishers = [fixture.publisher(&SHORT_TIMEOUTS), fixture.publisher(&SHORT_TIMEOUTS)];
    let faults = async {
        fixture.until_confirmed().await;
        // The producer accepts this size, and the topic does not.
        fixture
            .execute("insert into outbox values (default, 'TOPIC', 'a0', '', to_jsonb(repeat('x', 1040000)))")
            .await;
        for _ in 0..8 {
            fixture.until_written(rng.i64(50..400)).await;
            publishers[rng.usize(..2)] = fixture.publisher(&SHORT_TIMEOUTS);
        }
        for publisher in &publishers {
            publisher.signal(Signal::SIGSTOP);
            fixture.until_confirmed().await;
            publisher.signal(Signal::SIGCONT);
        }
        fixture.until_true("exists (select from brew.outbox where parked_at is not null)").await;
        let parked = fixture.database.number("select id from brew.outbox where parked_at is not null").await;
        fixture.brewctl(&format!("discard {parked} --why large")).await;
        fixture.until_true(SPILLING_HAS_ENDED).await;
        stop.cancel();
    };
    tokio::join!(fixture.write_until(&stop), faults);
    fixture.assert_delivered().await;
}

#[tokio::test]
async fn connector_mode_advances_the_slot_during_a_kafka_outage_and_then_stops_spilling() {
    let mut broker = Broker::start().await;
    let fixture = Captured::on(testkit::database(Vec::new()).await, broker.options(), "").await;
    let stop = CancellationToken::new();
    let mut publishers = [fixture.publisher(&[]), fixture.publisher(&[])];
    let outage = async {
        fixture.until_confirmed().await;
        broker.kill().await;
        for publisher in &mut publishers {
            fixture.until_written(200).await;
            fixture.until_confirmed().await;
            *publisher = fixture.publisher(&[]);
        }
        assert!(fixture.spilled().await >= 400);
        broker.restart().await;
        fixture.until_true(SPILLING_HAS_ENDED).await;
        stop.cancel();
    };
    tokio::join!(fixture.write_until(&stop), outage);
    fixture.assert_delivered().await;
}

#[tokio::test]
async fn memory_stays_under_128_mb_with_a_million_rows_and_with_large_rows() {
    if !testkit::can_measure_memory() {
        return;
    }
    let fixture = Captured::new("alter table outbox drop constraint outbox_pkey").await;
    let insert = |payload, rows| {
        format!(
            "insert into outbox select gen_random_uuid(), 'TOPIC', n % 99, '', {payload} from \
             generate_series(1, {rows}) n"
        )
    };
    let large = insert("to_jsonb(repeat('x', 900000))", 200);
    fixture.execute(&insert("'1'", 1_000_000)).await;
    fixture.execute(&large).await;
    let publisher = fixture.publisher(&[]);
    let ends =
        messaging::reader::Ends::of(&fixture.kafka, &fixture.topic, std::time::Duration::from_secs(30))
            .await
            .unwrap();
    let until_sent = async |count| {
        testkit::until("records", async || (ends.sum().await.unwrap() >= count).then_some(())).await
    };
    for count in [300_000, 600_000, 1_000_200] {
        until_sent(count).await;
    }
    eprintln!("streaming: {} MB", publisher.peak_resident_mb());
    fixture.brewctl("pause --why test").await;
    fixture.execute(&large).await;
    fixture.until_confirmed().await;
    fixture.brewctl("resume").await;
    until_sent(1_000_400).await;
    eprintln!("spilling: {} MB", publisher.peak_resident_mb());
    assert!(publisher.peak_resident_mb() < 128);
}

#[tokio::test]
async fn memory_stays_under_128_mb_with_large_rows_of_another_table_and_a_silent_broker() {
    if !testkit::can_measure_memory() {
        return;
    }
    let broker = Broker::start().await;
    let tables = "create table documents (body text)";
    let fixture = Captured::on(testkit::database(Vec::new()).await, broker.options(), tables).await;
    let publisher = fixture.publisher(&[]);
    fixture.insert(1, &["a"]).await;
    fixture.until_confirmed().await;

    broker.freeze();
    fixture.insert(2, &["a"]).await;
    fixture.execute("insert into documents select repeat('x', 5000000) from generate_series(1, 30)").await;
    fixture.until_confirmed().await;
    broker.thaw();

    eprintln!("{} MB with large rows of another table", publisher.peak_resident_mb());
    assert!(publisher.peak_resident_mb() < 128);
}
