//! Routine work on the captured tables does not stop the stream. Each step runs between two of Brew's checks.

use crate::captured::Captured;

const PARTITIONED: &str = "
    alter table outbox rename to model;
    create table outbox (like model including defaults) partition by list (aggregateid);
    create table outbox_a partition of outbox for values in ('a');
    create table outbox_b partition of outbox for values in ('b');";
const PUBLISH: &str = "drop publication dbz_publication; create publication dbz_publication for table";

#[tokio::test]
async fn partitions_are_created_detached_and_dropped() {
    for tables in ["outbox", "outbox_a, outbox_b"] {
        let fixture = Captured::new(&format!("{PARTITIONED} {PUBLISH} {tables}")).await;
        fixture.configure("table.include.list=public.outbox.*");
        fixture.execute("create table outbox_c (like outbox)").await;
        fixture.published().await;

        fixture.insert(1, &["a", "b"]).await;
        fixture.execute("alter table outbox detach partition outbox_a; drop table outbox_b").await;
        fixture
            .execute(
                "alter table outbox attach partition outbox_c for values in ('c');
                 alter publication dbz_publication add table outbox_c",
            )
            .await;
        fixture.insert(3, &["c"]).await;
        assert_eq!(fixture.published().await, "a=1 b=2 c=3");
    }
}

#[tokio::test]
async fn copy_new_owner_and_swap_continue_but_a_swap_without_its_publication_stops() {
    let fixture = Captured::new(&format!("{PUBLISH} outbox")).await;
    fixture.configure("table.include.list=");
    fixture.published().await;
    let swap =
        |old| format!("alter table outbox rename to {old}; create table outbox (like {old} including all);");
    let publish = "alter publication dbz_publication set table outbox";

    fixture.insert(1, &["a"]).await;
    fixture.execute("create table backup as select * from outbox").await;
    fixture.execute("alter publication dbz_publication owner to pg_database_owner").await;
    fixture.execute(&(swap("older") + publish)).await;
    fixture.insert(2, &["a"]).await;
    assert_eq!(fixture.published().await, "a=1 a=2");

    fixture.execute(&swap("old")).await;
    fixture.insert(3, &["missed"]).await;
    assert!(fixture.brewctl("accept-gap --why test").await.contains("add it to the publication"));
    fixture.execute(publish).await;
    fixture.insert(4, &["a"]).await;
    fixture.until_stopped("outbox has changed").await;
    fixture.brewctl("accept-gap --why test").await;
    assert_eq!(fixture.published().await, "a=1 a=2 a=4");
}

#[tokio::test]
async fn state_of_the_previous_release_continues() {
    let fixture = Captured::new(&format!("{PARTITIONED} {PUBLISH} outbox_a, outbox_b")).await;
    fixture.configure("table.include.list=public.outbox.*");
    fixture.published().await;

    fixture
        .execute(
            "update brew.outbox_stream set connector = connector - 'is_undecodable' #- '{capture,coverage}'",
        )
        .await;
    fixture.insert(1, &["a"]).await;
    assert_eq!(fixture.published().await, "a=1");
}

#[tokio::test]
async fn swap_in_several_transactions_stops_only_if_a_row_can_be_missing() {
    let fixture = Captured::new(&format!("{PUBLISH} outbox")).await;
    fixture.published().await;
    let swap = "alter table outbox rename to old; alter table new rename to outbox";
    let insert = "insert into outbox values (default, 'TOPIC', 'a', '', '0')";
    let add_new = "alter publication dbz_publication add table new";
    let set_new = "alter publication dbz_publication set table new";
    let add_outbox = "alter publication dbz_publication add table outbox";

    for (steps, verdict) in [
        (&[add_new, insert, swap, insert][..], "the stream has no gap"),
        (&[swap, add_outbox], "the stream has no gap"),
        (&[set_new, insert, swap], "accepted"),
        (&[swap, insert, add_outbox, "alter table outbox owner to pg_database_owner"], "accepted"),
    ] {
        fixture.execute("drop table if exists old; create table new (like outbox including all)").await;
        for step in steps {
            fixture.execute(step).await;
        }
        let output = fixture.brewctl("accept-gap --why test").await;
        assert!(output.starts_with(verdict), "{steps:?}: {output}");
        fixture.published().await;
    }
}
