//! A publisher is frozen after it has chosen a batch's partitions, and wakes after a cut. Its records then lie above
//! the cut, where no consumer waits for them, so they must not get their rows marked.

use nix::sys::signal::Signal;
use testkit::{history, read_by_layout, store_cut, until};

use crate::common::{Stage, terminate};

/// Returns the number of committed records that disagree with the layout.
async fn late_copies(stage: Stage) -> usize {
    let publisher = stage.publisher(&[("FAILPOINTS", "relay-routed=1*delay(3000)->off")]);
    if stage.cdc {
        stage.until_streaming().await;
    }
    stage.append(200, 100).await;
    let bound = "select count(*) from outbox_topics";
    until("the first batch", async || (stage.number(bound).await == 1).then_some(())).await;
    publisher.signal(Signal::SIGSTOP);

    // Postgres would end a frozen claim after its timeout. A CDC leader has no claim, and stays the leader.
    if !stage.cdc {
        let end_claims = "select pg_terminate_backend(pid) from pg_stat_activity
                           where datname = current_database() and application_name = 'brew-relay'";
        stage.database.execute(end_claims).await;
    }
    let mut client = stage.database.client().await;
    messaging::admin::add_partitions(&stage.kafka, &stage.topic, 9).await.unwrap();
    store_cut(&mut client, &stage.kafka, &stage.topic).await;
    stage.append(200, 100).await;

    publisher.signal(Signal::SIGCONT);
    stage.until_published().await;
    terminate(publisher).await;

    let placed = read_by_layout(&client, &stage.kafka, &stage.topic).await;
    let found = history(&placed);
    assert_eq!((found.ids.len(), found.out_of_order()), (400, Vec::new()));
    testkit::read(&stage.topic).await.len() - placed.len()
}

#[tokio::test]
async fn polling_publisher_sends_its_batch_again() {
    assert!(late_copies(Stage::polling(testkit::kafka()).await).await > 0);
}

#[tokio::test]
async fn cdc_leader_sends_its_batch_again() {
    assert!(late_copies(Stage::cdc(testkit::kafka()).await).await > 0);
}

#[tokio::test]
async fn exactly_once_publisher_does_not_commit_its_batch() {
    assert_eq!(late_copies(Stage::exactly_once(testkit::kafka()).await).await, 0);
}
