//! The conformance scenarios. Each returns `Ok`, or a description of the violation.

use testkit::until;

use super::{
    driver::Driver,
    fixture::{Fixture, PENDING},
};

type Verdict = Result<(), String>;

fn expect_no_duplicates(repeats: usize) -> Verdict {
    if repeats == 0 { Ok(()) } else { Err(format!("{repeats} repeats although nothing failed")) }
}

/// One row gets the lowest id, but commits only after rows with higher ids have been published. If `restarted` is true,
/// the relay restarts before that commit. The scenario then inserts a newer row of the same aggregate. By the time the
/// newer row is published, the late row must have been published too.
pub(crate) async fn late_commit_is_not_skipped(driver: Driver, restarted: bool) -> Verdict {
    let mut fixture = Fixture::new(driver).await;
    fixture.start(1).await;
    let insert = format!(
        "insert into outbox (aggregate_id, topic, payload) values ('late', '{}', '{{}}')",
        fixture.topic
    );
    let late = fixture.database.client().await;
    late.batch_execute(&format!("begin; {insert}")).await.unwrap();
    fixture.append(100, 10).await;
    fixture.wait_for_zero("the early rows to be published", PENDING).await;
    if restarted {
        fixture.stop().await;
        fixture.start(1).await;
    }
    late.batch_execute("commit").await.unwrap();
    fixture.write(&insert).await;
    let newer = "select count(*) from outbox where published_at is null
                    and id = (select max(id) from outbox where aggregate_id = 'late')";
    fixture.wait_for_zero("the newer row to be published", newer).await;
    fixture.stop().await;
    match fixture.number(PENDING).await {
        0 => fixture.check_topic(&fixture.topic).await.and_then(expect_no_duplicates),
        left => Err(format!("{left} event(s) that were committed late are lost")),
    }
}

/// `outbox_append` makes an aggregate's newer event wait until the older one is committed. The older event is therefore
/// neither skipped nor overtaken, and other aggregates continue meanwhile.
pub(crate) async fn newer_event_waits_for_older_event(driver: Driver) -> Verdict {
    let mut fixture = Fixture::new(driver).await;
    fixture.start(1).await;
    let append =
        |aggregate: &str| format!("select outbox_append('{aggregate}', '{}', '{{}}')", fixture.topic);
    let (late, newer) = (fixture.database.client().await, fixture.database.client().await);
    late.batch_execute(&format!("begin; {}", append("a"))).await.unwrap();
    let call = append("a");
    let waiting = tokio::spawn(async move { newer.batch_execute(&call).await.unwrap() });
    let blocked = "select count(*) from pg_locks where locktype = 'advisory' and not granted
                      and database = (select oid from pg_database where datname = current_database())";
    until("the newer writer to wait", async || (fixture.number(blocked).await > 0).then_some(())).await;
    fixture.write(&append("b")).await;
    let other = "select count(*) - 1 from outbox where published_at is not null";
    fixture.wait_for_zero("the other aggregate to be published", other).await;
    late.batch_execute("commit").await.unwrap();
    waiting.await.unwrap();
    fixture.wait_for_zero("all rows to be published", PENDING).await;
    fixture.stop().await;
    fixture.check_topic(&fixture.topic).await.and_then(expect_no_duplicates)
}

/// Events for a missing topic are sent once the topic exists, and do not block other events meanwhile.
pub(crate) async fn rejected_record_is_not_lost(driver: Driver) -> Verdict {
    let mut fixture = Fixture::new(driver).await;
    fixture.start(1).await;
    let later = format!("{}.later", fixture.topic);
    let insert = format!(
        "insert into outbox (aggregate_id, topic, payload)
         select 'l-' || n % 3, '{later}', '{{}}' from generate_series(1, 30) n"
    );
    fixture.write(&insert).await;
    fixture.append(100, 10).await;
    let known = format!("{PENDING} and topic = '{}'", fixture.topic);
    fixture.wait_for_zero("the existing topic's rows to be published", &known).await;
    testkit::make_topic(&fixture.kafka, &later).await;
    fixture.write(&insert).await;
    fixture.wait_for_zero("all rows to be published", PENDING).await;
    fixture.stop().await;
    fixture.check_topic(&later).await?;
    fixture.check_topic(&fixture.topic).await.map(drop)
}

/// A graceful shutdown finishes the current batch. Every sent row is therefore marked, and none is sent again.
pub(crate) async fn shutdown_causes_no_duplicates(driver: Driver) -> Verdict {
    let mut fixture = Fixture::new(driver).await;
    fixture.append(10_000, 500).await;
    fixture.start(1).await;
    let published = "select count(*) from outbox where published_at is not null";
    until("some rows to be published", async || (fixture.number(published).await > 500).then_some(())).await;
    fixture.stop().await;
    if fixture.number(PENDING).await == 0 {
        return Err("the backlog drained before the shutdown".to_owned());
    }
    fixture.start(1).await;
    fixture.wait_for_zero("all rows to be published", PENDING).await;
    fixture.stop().await;
    fixture.check_topic(&fixture.topic).await.and_then(expect_no_duplicates)
}

/// Postgres repeatedly terminates the relays' sessions, as in a failover. Duplicates are allowed, but reordering is
/// not.
pub(crate) async fn terminated_sessions_reconnect(driver: Driver) -> Verdict {
    let mut fixture = Fixture::new(driver).await;
    fixture.append(10_000, 500).await;
    fixture.start(2).await;
    let terminate = "select count(pg_terminate_backend(pid)) from pg_stat_activity
                where datname = current_database() and application_name = 'brew-relay'";
    let mut terminated = 0;
    while terminated < 6 && fixture.number(PENDING).await > 0 {
        terminated += fixture.number(terminate).await;
    }
    if terminated < 6 {
        return Err("the backlog drained before six sessions were terminated".to_owned());
    }
    fixture.wait_for_zero("all rows to be published", PENDING).await;
    if !fixture.running() {
        return Err("a replica exited".to_owned());
    }
    fixture.stop().await;
    fixture.check_topic(&fixture.topic).await.map(drop)
}

/// Several replicas compete for 10,000 events of 100 aggregates. Each event must be published once and in order.
pub(crate) async fn replicas_keep_order(driver: Driver, replicas: usize) -> Verdict {
    let mut fixture = Fixture::new(driver).await;
    fixture.start(replicas).await;
    fixture.append(10_000, 100).await;
    fixture.wait_for_zero("all rows to be published", PENDING).await;
    fixture.stop().await;
    fixture.check_topic(&fixture.topic).await.and_then(expect_no_duplicates)
}
