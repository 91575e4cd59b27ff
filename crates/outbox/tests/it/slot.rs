//! Tests of concurrent operations on the replication slot.

use database::Decider;
use outbox::{
    cdc::{Mode, SlotState, check_stream, set_mode, setup_stream},
    migrations,
};
use testkit::until;

const DECIDER: Decider<'_> = Decider { who: "a test", why: "to see what happens" };

/// Creating a slot waits for all open transactions to end. During that wait, the slot has no confirmed LSN. The same is
/// true of a slot whose creation was interrupted. `set_mode` must tell the two cases apart, and keep a slot that is
/// still being created.
#[tokio::test]
async fn switch_to_cdc_keeps_a_replication_slot_that_another_session_is_still_creating() {
    let database = testkit::database(migrations("shop")).await;
    let mut client = database.client().await;
    setup_stream(&client).await.unwrap();
    let writer = database.client().await;
    writer.batch_execute("begin; select pg_current_xact_id()").await.unwrap();
    let creator = database.client().await;
    let creation = tokio::spawn(async move { creator.batch_execute(testkit::CREATE_SLOT).await });
    let made = async || {
        let found = check_stream(&client).await.unwrap();
        matches!(found.slot, SlotState::Making { .. }).then_some(())
    };
    until("the slot creation to start", made).await;
    assert!(set_mode(&mut client, Mode::Cdc, DECIDER).await.unwrap());
    writer.batch_execute("commit").await.unwrap();
    creation.await.unwrap().unwrap();
    assert!(matches!(check_stream(&client).await.unwrap().slot, SlotState::Usable { active_pid: None, .. }));
    assert!(set_mode(&mut client, Mode::Polling, DECIDER).await.unwrap());
    assert_eq!(check_stream(&client).await.unwrap().slot, SlotState::Missing);
}
