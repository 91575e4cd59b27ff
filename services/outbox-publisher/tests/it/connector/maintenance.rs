//! Routine work on the captured tables raises no alarm. Each step runs between two of Brew's checks.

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
        fixture.command("doctor").await.unwrap();
    }
}

#[tokio::test]
async fn copy_and_swap_are_no_gap_but_a_swap_without_its_publication_is() {
    let fixture = Captured::new(&format!("{PUBLISH} outbox")).await;
    fixture.configure("table.include.list=");
    fixture.published().await;
    let swap =
        |old| format!("alter table outbox rename to {old}; create table outbox (like {old} including all);");
    let publish = "alter publication dbz_publication set table outbox";

    fixture.insert(1, &["a"]).await;
    fixture.execute("create table backup as select * from outbox").await;
    fixture.execute(&(swap("older") + publish)).await;
    fixture.insert(2, &["a"]).await;
    assert_eq!(fixture.published().await, "a=1 a=2");
    fixture.command("doctor").await.unwrap();

    fixture.execute(&swap("old")).await;
    fixture.insert(3, &["missed"]).await;
    assert!(fixture.brewctl("accept-gap --why test").await.contains("add it to the publication"));
    fixture.execute(publish).await;
    fixture.insert(4, &["a"]).await;
    assert_eq!(fixture.published().await, "a=1 a=2 a=4");
    assert!(fixture.command("doctor").await.unwrap_err().contains("outbox has changed"));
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
    fixture.command("doctor").await.unwrap();
}

#[tokio::test]
async fn swap_in_several_transactions_is_a_gap_only_if_a_row_can_be_missing() {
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
