//! Tests that an unsendable row blocks only its own aggregate. The later rows of that aggregate are *held*: they are
//! not sent until the failed row is published, or an operator skips or discards it. A *parked* row is a failed row that
//! is no longer retried automatically. An operator can *redrive* it, which requests another attempt.
//!
//! A *claim* is the transaction in which a publisher fetches and marks one batch of rows. The *watermark* is the id
//! above which a claim looks for pending rows.

use std::time::Duration;

use database::Decider;
use outbox::{
    Error, Session, Settlement,
    admin::{Action, decide, explain, parked, pause, status},
    migrations, requeue_late_rows,
};
use testkit::{TestDatabase, session_options};

use crate::claims::{ALL_ROWS, claim_shards};

const ADA: Decider<'_> = Decider { who: "ada", why: "tried it" };

/// Simulates one relay iteration, and returns the ids of the rows that it sent, in order. A row whose event type is
/// `bad` fails and blocks its aggregate. The failed row is retried after `retry_after`, or is parked if `retry_after`
/// is `None`.
async fn publish(session: &mut Session, retry_after: Option<Duration>) -> Vec<i64> {
    let pending = session.poll().await.unwrap().shards;
    let claim = claim_shards(session, &pending, ALL_ROWS).await;
    let rows = claim.rows().unwrap();
    let sent: Vec<i64> = rows.iter().filter(|row| row.event_type != "bad").map(|row| row.id).collect();
    let positions = |bad: bool| {
        let found = rows.iter().enumerate().filter(move |(_, row)| (row.event_type == "bad") == bad);
        found.map(|(position, _)| position)
    };
    let held: std::collections::BTreeSet<&str> =
        rows.iter().filter(|row| row.event_type == "bad").map(|row| row.aggregate_id).collect();
    let acknowledged: Vec<usize> =
        positions(false).filter(|position| !held.contains(rows[*position].aggregate_id)).collect();
    let (mut waiting, mut parked) = (Vec::new(), Vec::new());
    for position in positions(true) {
        match retry_after {
            Some(delay) => waiting.push((position, "not now".to_owned(), delay)),
            None => parked.push((position, "never".to_owned())),
        }
    }
    let sent = sent.into_iter().filter(|id| acknowledged.iter().any(|at| rows[*at].id == *id)).collect();
    drop(rows);
    let settlement = Settlement {
        acknowledged: &acknowledged,
        waiting: &waiting,
        parked: &parked,
        ..Settlement::default()
    };
    claim.settle(settlement).await.unwrap();
    sent
}

async fn insert(database: &TestDatabase, aggregate: &str, event_type: &str, count: u32) {
    let insert = format!(
        "insert into outbox (aggregate_id, topic, payload, event_type)
         select '{aggregate}', 't', '{{}}', '{event_type}' from generate_series(1, {count})"
    );
    database.client().await.batch_execute(&insert).await.unwrap();
}

/// Creates an outbox in which row 1 has failed and blocks aggregate `a`. Rows 2 and 3 also belong to `a`, and are held
/// behind row 1. Row 4 belongs to aggregate `b` and has been sent.
async fn blocked_outbox(retry_after: Option<Duration>) -> (TestDatabase, Session) {
    let database = testkit::database(migrations("shop")).await;
    insert(&database, "a", "bad", 1).await;
    insert(&database, "a", "good", 2).await;
    insert(&database, "b", "good", 1).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    assert_eq!(publish(&mut session, retry_after).await, [4]);
    assert_eq!(
        publish(&mut session, retry_after).await,
        [0_i64; 0],
        "the later rows of the aggregate are held"
    );
    assert!(session.poll().await.unwrap().shards.is_empty(), "nothing is left for a claim");
    (database, session)
}

#[tokio::test]
async fn parked_row_blocks_the_later_rows_of_its_own_aggregate_only() {
    let (database, mut session) = blocked_outbox(None).await;
    let found = parked(&database.client().await, 0, 10).await.unwrap();
    assert_eq!(found.len(), 1);
    assert_eq!((found[0].outbox_id, found[0].behind, found[0].parked), (1, 2, true));
    assert_eq!((found[0].reason.as_str(), found[0].attempts), ("never", 1));
    // A row that is inserted for the aggregate later is also held behind the parked row.
    insert(&database, "a", "good", 1).await;
    assert_eq!(publish(&mut session, None).await, [0_i64; 0]);
    let status = status(&database.client().await).await.unwrap();
    assert_eq!((status.parked, status.pending, status.published), (1, 3, 1));
    assert!(!session.has_scheduled_retries().await.unwrap(), "a parked row has no scheduled retry");
}

#[tokio::test]
async fn redrive_sends_the_parked_row_before_the_held_rows() {
    let (database, mut session) = blocked_outbox(None).await;
    let mut client = database.client().await;
    client.batch_execute("update outbox set event_type = 'good' where id = 1").await.unwrap();
    let dry = decide(&mut client, Action::Redrive, 1, ADA, true).await.unwrap();
    assert_eq!((dry.outbox_id, dry.behind), (1, 2));
    assert!(session.poll().await.unwrap().shards.is_empty(), "a dry run does nothing");

    decide(&mut client, Action::Redrive, 1, ADA, false).await.unwrap();
    // A row that is inserted right after the redrive must not overtake the older rows.
    insert(&database, "a", "good", 1).await;
    assert_eq!(publish(&mut session, None).await, [1]);
    assert_eq!(publish(&mut session, None).await, [2, 3, 5]);
    assert_eq!(database.number("select count(*) from outbox_blocked").await, 0);
    let written = "select count(*) from outbox_decisions where action = 'redrive' and outbox_id = 1
                      and aggregate_id = 'a' and by_whom = 'ada' and why = 'tried it'";
    assert_eq!(database.number(written).await, 1);
}

#[tokio::test]
async fn redriven_row_that_fails_again_is_parked_again() {
    let (database, mut session) = blocked_outbox(None).await;
    let mut client = database.client().await;
    decide(&mut client, Action::Redrive, 1, ADA, false).await.unwrap();
    assert_eq!(publish(&mut session, None).await, [0_i64; 0]);
    let found = parked(&client, 0, 10).await.unwrap();
    assert_eq!((found[0].attempts, found[0].parked, found[0].behind), (2, true, 2));
    assert!(session.poll().await.unwrap().shards.is_empty());
}

#[tokio::test]
async fn aggregate_is_unblocked_when_its_parked_row_is_skipped_or_discarded() {
    for action in [Action::SkipHead, Action::Discard] {
        let (database, mut session) = blocked_outbox(None).await;
        let mut client = database.client().await;
        decide(&mut client, action, 1, ADA, false).await.unwrap();
        assert_eq!(publish(&mut session, None).await, [2, 3], "{action:?}");
        let status = status(&client).await.unwrap();
        let left = if action == Action::Discard { (0, 1) } else { (1, 0) };
        assert_eq!((status.parked, status.discarded), left, "{action:?}");
    }
}

/// `pass_parked` lets an aggregate's later rows overtake its parked row. Here, a single claim first holds the new row 5
/// behind the failed row 1, and then parks row 1 with `pass_parked`. Row 5 must be sent together with rows 2 and 3,
/// which were held earlier.
#[tokio::test]
async fn pass_parked_option_lets_all_later_rows_of_an_aggregate_overtake_its_parked_row() {
    let (database, mut session) = blocked_outbox(Some(Duration::from_secs(3600))).await;
    let due = "update outbox_blocked set retry_at = clock_timestamp()";
    database.client().await.batch_execute(due).await.unwrap();
    insert(&database, "a", "good", 1).await;
    let pending = session.poll().await.unwrap().shards;
    let claim = claim_shards(&mut session, &pending, ALL_ROWS).await;
    assert_eq!(claim.rows().unwrap().iter().map(|row| row.id).collect::<Vec<_>>(), [1]);
    let parked = [(0, "never".to_owned())];
    claim.settle(Settlement { parked: &parked, pass_parked: true, ..Settlement::default() }).await.unwrap();
    assert_eq!(publish(&mut session, None).await, [2, 3, 5]);
    assert_eq!(database.number("select count(*) from outbox where held").await, 0);
}

/// During a rolling update, a publisher of the previous version may unblock an aggregate whose held rows are already
/// below the watermark. The rows must still be sent.
#[tokio::test]
async fn rows_unblocked_by_an_older_publisher_version_are_sent_before_newer_rows() {
    let (database, _) = blocked_outbox(None).await;
    let client = database.client().await;
    client.batch_execute("update outbox_bound set low = (select max(id) from outbox)").await.unwrap();
    let mut next = Session::connect(&session_options(&database.url)).await.unwrap();
    let free = "with gone as (delete from outbox_blocked where aggregate_id = 'a' returning aggregate_id)
                update outbox o set held = false from gone where o.aggregate_id = gone.aggregate_id and o.held";
    client.batch_execute(free).await.unwrap();
    insert(&database, "a", "good", 1).await;
    assert_eq!(publish(&mut next, None).await, [2, 3]);
    assert_eq!(publish(&mut next, None).await, [5]);
    assert_eq!(database.number("select count(*) from outbox_recalled").await, 0);
    assert!(next.poll().await.unwrap().shards.is_empty());
}

/// A parked row that an operator has skipped is not lost. A redrive still sends it, after the aggregate's later rows.
#[tokio::test]
async fn parked_row_that_an_operator_has_skipped_is_still_sent_after_a_redrive() {
    let (database, mut session) = blocked_outbox(None).await;
    let mut client = database.client().await;
    decide(&mut client, Action::SkipHead, 1, ADA, false).await.unwrap();
    assert_eq!(publish(&mut session, None).await, [2, 3]);
    client.batch_execute("update outbox set event_type = 'good' where id = 1").await.unwrap();
    decide(&mut client, Action::Redrive, 1, ADA, false).await.unwrap();
    assert_eq!(publish(&mut session, None).await, [1]);
    assert_eq!(database.number("select count(*) from outbox where published_at is null").await, 0);
}

/// Row 1 was skipped, and row 5 of the same aggregate is parked afterwards. Redriving row 1 must not unblock the
/// aggregate.
#[tokio::test]
async fn later_parked_row_still_blocks_its_aggregate_after_a_skipped_row_is_redriven() {
    let (database, mut session) = blocked_outbox(None).await;
    let mut client = database.client().await;
    decide(&mut client, Action::SkipHead, 1, ADA, false).await.unwrap();
    assert_eq!(publish(&mut session, None).await, [2, 3]);
    insert(&database, "a", "bad", 1).await;
    insert(&database, "a", "good", 1).await;
    assert_eq!(publish(&mut session, None).await, [0_i64; 0]);
    client.batch_execute("update outbox set event_type = 'good' where id = 1").await.unwrap();
    decide(&mut client, Action::Redrive, 1, ADA, false).await.unwrap();
    for _ in 0..3 {
        assert_eq!(publish(&mut session, None).await, [0_i64; 0], "row 5 is still parked");
    }
    client.batch_execute("update outbox set event_type = 'good' where id = 5").await.unwrap();
    decide(&mut client, Action::Redrive, 5, ADA, false).await.unwrap();
    assert_eq!(publish(&mut session, None).await, [5]);
    assert_eq!(publish(&mut session, None).await, [1, 6]);
}

#[tokio::test]
async fn operator_actions_are_rejected_for_a_row_that_is_not_parked() {
    let (database, _) = blocked_outbox(None).await;
    let mut client = database.client().await;
    for id in [2, 4, 99] {
        for action in [Action::Redrive, Action::SkipHead, Action::Discard] {
            let refused = decide(&mut client, action, id, ADA, false).await;
            assert!(matches!(refused, Err(Error::NotParked(found)) if found == id), "{action:?} {id}");
        }
    }
    assert_eq!(database.number("select count(*) from outbox_decisions").await, 0);
}

#[tokio::test]
async fn successful_retry_of_a_failed_row_unblocks_its_aggregate() {
    let (database, mut session) = blocked_outbox(Some(Duration::from_secs(3600))).await;
    assert!(session.has_scheduled_retries().await.unwrap());
    let client = database.client().await;
    assert!(!parked(&client, 0, 10).await.unwrap()[0].parked);
    let soon = "update outbox set event_type = 'good' where id = 1;
                update outbox_blocked set retry_at = clock_timestamp() + interval '200 milliseconds'";
    client.batch_execute(soon).await.unwrap();
    let sent = testkit::until("the row to be tried again", async || {
        let sent = publish(&mut session, None).await;
        (!sent.is_empty()).then_some(sent)
    })
    .await;
    assert_eq!(sent, [1]);
    assert_eq!(publish(&mut session, None).await, [2, 3]);
    assert!(!session.has_scheduled_retries().await.unwrap());
}

/// While a failed row waits for its retry, an operator may delete it or mark it as published by hand. The row's
/// aggregate must not stay blocked.
#[tokio::test]
async fn aggregate_is_unblocked_if_its_failed_row_is_deleted_before_the_retry() {
    let (database, mut session) = blocked_outbox(Some(Duration::from_secs(3600))).await;
    let gone = "delete from outbox where id = 1; update outbox_blocked set retry_at = clock_timestamp()";
    database.client().await.batch_execute(gone).await.unwrap();
    assert_eq!(publish(&mut session, None).await, [0_i64; 0]);
    assert_eq!(publish(&mut session, None).await, [2, 3]);
}

/// A parked row is never retried, so no claim notices that it was deleted. Only `requeue_late_rows` detects the
/// deletion.
#[tokio::test]
async fn aggregate_is_unblocked_if_its_parked_row_is_deleted() {
    let (database, mut session) = blocked_outbox(None).await;
    let mut client = database.client().await;
    requeue_late_rows(&mut client, Duration::ZERO).await.unwrap();
    assert_eq!(publish(&mut session, None).await, [0_i64; 0], "the parked row still exists");
    client.execute("delete from outbox where id = 1", &[]).await.unwrap();
    requeue_late_rows(&mut client, Duration::ZERO).await.unwrap();
    assert_eq!(publish(&mut session, None).await, [0_i64; 0]);
    assert_eq!(publish(&mut session, None).await, [2, 3]);
}

#[tokio::test]
async fn held_rows_are_sent_in_order_after_their_outbox_blocked_entry_is_deleted_by_hand() {
    let (database, mut session) = blocked_outbox(None).await;
    database.execute("delete from outbox_blocked").await;
    requeue_late_rows(&mut database.client().await, Duration::ZERO).await.unwrap();
    let mut sent = Vec::new();
    for _ in 0..4 {
        sent.extend(publish(&mut session, None).await);
    }
    assert_eq!(sent, [2, 3]);
}

#[tokio::test]
async fn poll_finds_no_pending_rows_until_a_paused_outbox_is_resumed() {
    let database = testkit::database(migrations("shop")).await;
    insert(&database, "a", "good", 2).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let mut client = database.client().await;
    assert!(pause(&mut client, true, ADA).await.unwrap());
    assert!(!pause(&mut client, true, ADA).await.unwrap(), "already paused");
    assert!(session.poll().await.unwrap().shards.is_empty());
    let why = explain(&mut client, 1).await.unwrap().unwrap();
    assert_eq!(
        (why.paused.as_deref(), why.advice("--of shop").as_str()),
        (Some("ada: tried it"), "`brewctl outbox resume --of shop`")
    );
    assert!(pause(&mut client, false, ADA).await.unwrap());
    assert_eq!(publish(&mut session, None).await, [1, 2]);
    assert_eq!(database.number("select count(*) from outbox_decisions").await, 2);
}

/// If the row's shard is locked, `explain` also reports the Postgres process that holds the lock.
#[tokio::test]
async fn explain_command_reports_the_state_of_a_row() {
    let (database, mut session) = blocked_outbox(None).await;
    let mut client = database.client().await;
    let mut state = async |id| {
        let found = explain(&mut client, id).await.unwrap().unwrap();
        (found.state, found.waits_for)
    };
    assert_eq!(state(1).await, ("parked", None));
    assert_eq!(state(2).await, ("retrying", Some(1)));
    assert_eq!(state(4).await, ("published", None));
    insert(&database, "c", "good", 3).await;
    let found = explain(&mut client, 7).await.unwrap().unwrap();
    assert_eq!((found.state, found.before, found.held_by), ("pending", 2, None));
    let pending = session.poll().await.unwrap().shards;
    let claim = claim_shards(&mut session, &pending, ALL_ROWS).await;
    let held_by = explain(&mut client, 7).await.unwrap().unwrap().held_by.unwrap();
    let address: String = client.query_one("select host(inet_client_addr())", &[]).await.unwrap().get(0);
    assert!(held_by.starts_with("process ") && held_by.ends_with(&format!(", from {address}")), "{held_by}");
    drop(claim);
    assert!(explain(&mut client, 99).await.unwrap().is_none());
}

/// When a Kafka partition gets a leader again after an outage, thousands of aggregates are unblocked at once.
#[tokio::test]
async fn new_row_is_sent_within_two_batches_while_5000_other_aggregates_are_being_unblocked() {
    let database = testkit::database(migrations("shop")).await;
    let client = database.client().await;
    let many_blocked = "insert into outbox (aggregate_id, topic, payload, held)
                 select 'a-' || n % 5000, 't', '{}', true from generate_series(1, 10000) n;
                 insert into outbox_blocked (aggregate_id, outbox_id, created_at, topic, reason, retry_at)
                 select distinct on (aggregate_id) aggregate_id, id, created_at, topic, 'not now', now()
                   from outbox order by aggregate_id, id";
    client.batch_execute(many_blocked).await.unwrap();
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let mut sent = publish(&mut session, None).await.len();
    insert(&database, "b", "good", 1).await;
    let mut batches = 0;
    while database.number("select count(published_at) from outbox where aggregate_id = 'b'").await == 0 {
        batches += 1;
        assert!(batches < 3, "aggregate b waits for all the unblocked aggregates");
        sent += publish(&mut session, None).await.len();
        // The table `outbox_recalled` lists the requeued rows, and must not grow beyond 500 rows. A claim retries at
        // most 500 rows. Each aggregate here has two rows, so a successful retry requeues one row. Publishing a
        // requeued row removes it from the table.
        assert!(database.number("select count(*) from outbox_recalled").await <= 500);
    }
    while sent < 10_001 {
        sent += publish(&mut session, None).await.len();
    }
    assert_eq!(database.number("select count(*) from outbox where published_at is null").await, 0);
}
