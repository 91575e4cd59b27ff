//! Tests `brewctl inbox rename`. `dev/system-tests/privileges` kills it, and `dev/system-tests/watch` renames a watch.

use messaging::group::{Group, GroupOffset};
use nix::sys::signal::Signal;
use testkit::{Behaviour, Handler, Service, until};

use crate::{
    brewctl::{brewctl, listed},
    receiver::Application,
};

const RENAMES: &str = "select count(*) from inbox_renames";

fn new_name(app: &Application) -> String {
    format!("{}-new", app.consumer)
}

async fn rename(app: &Application, old: &str, new: &str, options: &str) -> Result<String, String> {
    brewctl(&app.database, format!("inbox rename {new} --of {old} {options}").trim_end()).await
}

async fn stop(receiver: Service) {
    receiver.signal(Signal::SIGTERM);
    receiver.ended().await;
}

async fn commit(app: &Application, group: &str, offset: i64) {
    let group = Group::new(&app.kafka, group).unwrap();
    testkit::commit(&group, [(&*app.topic, 0, offset)].into_iter().collect(), "").await;
}

async fn offset_of(app: &Application, name: &str) -> Option<GroupOffset> {
    let group = Group::new(&app.kafka, name).unwrap();
    group.offsets_of(name, &app.topic, 1).await.unwrap().remove(&0)
}

/// A consumer with its own client, which has applied two events.
async fn own_client() -> Application {
    let app = Application::new().await;
    app.database.execute(&format!("select inbox_accept_batch('{}', '{{a=1, a=2}}')", app.consumer)).await;
    app.send(&["a=1", "a=2"]).await;
    app
}

#[tokio::test]
async fn renamed_receiver_repeats_nothing_and_can_take_its_old_name_back() {
    let app = Application::new().await;
    let (old, new) = (&app.consumer, &new_name(&app));
    app.answer("bad", 422);
    app.send(&["a=1", "b=bad"]).await;
    let receiver = app.start_receiver(&[]);
    app.until_offset(2).await;
    let parked = "select count(dead_letter_offset) from inbox_waiting";
    until("the dead letter", async || (app.database.number(parked).await == 1).then_some(())).await;

    let refusal = rename(&app, old, new, "").await.unwrap_err();
    assert!(refusal.contains("has members"), "{refusal}");
    stop(receiver).await;
    let refusal = rename(&app, old, new, "").await.unwrap_err();
    assert!(refusal.contains("1 waiting event(s) and 1 open dead letter(s)"), "{refusal}");
    brewctl(&app.database, "inbox discard --all --why test").await.unwrap();

    let planned = rename(&app, old, new, "--dry-run").await.unwrap();
    assert_eq!(app.database.number(RENAMES).await, 0);
    assert_eq!(offset_of(&app, new).await, None);
    let done = rename(&app, old, new, "").await.unwrap();
    assert_eq!(done, planned.replace("dry run: ", ""));
    assert!(done.contains("2 id(s)") && done.contains(&format!("{}.{new}.dlq", app.topic)), "{done}");
    assert_eq!(offset_of(&app, new).await, Some(GroupOffset::Tracked(2)));
    assert!(rename(&app, old, new, "").await.unwrap().contains("already renamed"));
    assert_eq!(listed(&app.database, "inbox status", "consumer").await, [new.as_str()]);
    assert_eq!(listed(&app.database, "audit", "subject").await[0], format!("consumer {new}, from {old}"));

    let handler = Handler::start(&app.database.url, new).await;
    let receiver = app.start_receiver(&[("BREW__CONSUMER", new), ("BREW__HANDLER__URL", &handler.url)]);
    app.send(&["a=1", "b=bad", "a=2"]).await;
    brewctl(&app.database, "outbox wait").await.unwrap();
    assert_eq!(app.applied().await, ["a=1", "a=2"]);
    brewctl(&app.database, "status").await.unwrap();

    stop(receiver).await;
    rename(&app, new, old, "").await.unwrap();
    app.handler.set_behaviour(|_| Behaviour::Apply);
    let _receiver = app.start_receiver(&[]);
    app.send(&["a=2", "b=bad", "a=3"]).await;
    brewctl(&app.database, "outbox wait").await.unwrap();
    assert_eq!(app.applied().await, ["a=1", "a=2", "a=3"]);
    brewctl(&app.database, "status").await.unwrap();
}

#[tokio::test]
async fn renamed_only_after_a_restored_receiver_has_caught_up() {
    let app = Application::new().await;
    let (old, new) = (&app.consumer, &new_name(&app));
    app.send(&["a=1", "a=2"]).await;
    let receiver = app.start_receiver(&[]);
    app.until_offset(2).await;
    stop(receiver).await;
    app.lose("a=2").await;
    app.database.execute("update inbox_offsets set next_offset = 1").await;

    let refusal = rename(&app, old, new, "").await.unwrap_err();
    assert!(refusal.contains("the database is behind the group"), "{refusal}");

    let receiver = app.start_receiver(&[]);
    app.until_offset(2).await;
    stop(receiver).await;
    rename(&app, old, new, "").await.unwrap();
}

#[tokio::test]
async fn renamed_only_after_a_watched_consumer_has_applied_what_its_group_has_passed() {
    let app = own_client().await;
    let (old, new) = (&app.consumer, &new_name(&app));
    commit(&app, old, 2).await;
    brewctl(&app.database, &format!("inbox watch --of {old} --topic {}", app.topic)).await.unwrap();
    app.send(&["a=3"]).await;
    commit(&app, old, 3).await;

    let refusal = rename(&app, old, new, "").await.unwrap_err();
    assert!(refusal.contains("1 event(s) that its inbox lacks"), "{refusal}");

    app.database.execute(&format!("select inbox_accept('{old}', 'a=3')")).await;
    rename(&app, old, new, "").await.unwrap();
}

#[tokio::test]
async fn rename_refuses_a_name_or_a_group_that_is_not_free() {
    let app = own_client().await;
    let (old, new) = (&app.consumer, &new_name(&app));
    let refused = async |old: &str, new: &str, cause: &str| {
        let refusal = rename(&app, old, new, "").await.unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
        assert_eq!(app.database.number(RENAMES).await, 0);
    };
    app.database.execute("select inbox_accept('taken', 'a=1')").await;

    refused(old, new, "name its group with --group").await;
    commit(&app, old, 2).await;
    refused("nobody", new, "has no consumer nobody").await;
    refused(old, old, "already has the name").await;
    refused(old, "taken", "already has rows").await;
    refused(old, &"n".repeat(240), "too long").await;

    commit(&app, new, 1).await;
    refused(old, new, "would skip records").await;
    assert_eq!(offset_of(&app, new).await, Some(GroupOffset::Reset(1)));

    let replay = format!("insert into inbox_replays (consumer, arguments) values ('{old}', '--since 1h')");
    app.database.execute(&replay).await;
    refused(old, "free", "brewctl inbox replay").await;
}

#[tokio::test]
async fn group_with_another_name_stays_as_it_is() {
    let app = own_client().await;
    let (old, new) = (&app.consumer, &new_name(&app));
    let group = format!("{old}-group");
    commit(&app, &group, 2).await;

    let done = rename(&app, old, new, &format!("--group {group}")).await.unwrap();
    assert!(done.contains("keeps its name"), "{done}");
    assert_eq!(offset_of(&app, new).await, None);
    let accepted = format!("select count(*) from inbox_accept_batch('{new}', '{{a=1, a=2}}')");
    assert_eq!(app.database.number(&accepted).await, 0);
}

#[tokio::test]
async fn program_that_keeps_the_old_name_is_reported_until_that_is_retired() {
    let app = own_client().await;
    let (old, new) = (&app.consumer, &new_name(&app));
    commit(&app, old, 2).await;
    rename(&app, old, new, "").await.unwrap();
    // A Rust consumer of release 1.6.0 stores its ids without inbox_accept, which refuses the old name.
    let insert = format!("insert into processed_outbox_ids select 0, '', inbox_event_uuid('a=2'), '{old}'");
    app.database.execute(&insert).await;

    let report = brewctl(&app.database, "status").await.unwrap_err();
    assert!(report.contains(&format!("{old}: old name in use")), "{report}");
    let obstacle = brewctl(&app.database, "outbox wait").await.unwrap_err();
    assert!(obstacle.contains(&format!("brewctl inbox retire --of {old}")), "{obstacle}");

    brewctl(&app.database, &format!("inbox retire --of {old}")).await.unwrap();
    brewctl(&app.database, "outbox wait").await.unwrap();
}

#[tokio::test]
async fn million_ids_are_renamed_despite_short_timeouts_and_a_pruner() {
    let app = own_client().await;
    let (old, new) = (&app.consumer, &new_name(&app));
    commit(&app, old, 2).await;
    let prepare = format!(
        "insert into processed_outbox_ids
         select 0, '', lpad(to_hex(n), 32, '0')::uuid, '{old}', now() - interval '40 days'
           from generate_series(1, 1000000) n;
         alter database {name} set statement_timeout = '2s';
         alter database {name} set lock_timeout = '10ms'",
        name = app.database.name()
    );
    app.database.execute(&prepare).await;
    let pruner = app.database.client().await;
    pruner.batch_execute(&format!("begin; select inbox_prune('{old}', '29 days', 1000)")).await.unwrap();

    let finish_pruning = async {
        let waiting = "select count(*) from pg_stat_activity
                        where datname = current_database() and wait_event = 'transactionid'";
        until("the rename to wait", async || (app.database.number(waiting).await == 1).then_some(())).await;
        pruner.batch_execute("commit").await.unwrap();
    };
    tokio::join!(rename(&app, old, new, ""), finish_pruning).0.unwrap();

    pruner.batch_execute("set statement_timeout = 0").await.unwrap();
    let counts =
        pruner.query_one("select consumer, count(*) from processed_outbox_ids group by 1", &[]).await;
    let counts = counts.unwrap();
    assert_eq!((counts.get::<_, &str>(0), counts.get::<_, i64>(1)), (new.as_str(), 999_002));
}
