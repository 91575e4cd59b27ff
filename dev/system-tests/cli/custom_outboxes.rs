//! Tests of the `brewctl` operator commands on a user's own outboxes, inboxes and topics instead of the shop's.

use messaging::{Received, dead_letter::DeadLetters};
use serde_json::Value;

use crate::harness::{BREW, Lab};

async fn brew(arguments: &str, variables: &[(&str, &str)]) -> Result<String, String> {
    let run = testkit::run_to_end(BREW, &arguments.split(' ').collect::<Vec<_>>(), variables).await;
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if run.status.success() { Ok(text(run.stdout)) } else { Err(text(run.stderr)) }
}

/// The outbox's address can come from `--url`, from environment variables or from a configuration file.
#[tokio::test]
async fn brewctl_commands_work_on_outboxes_outside_the_shop() {
    let (kafka, second_server) = (testkit::kafka(), testkit::Server::if_any().await);
    let loans = testkit::database(outbox::migrations("loans")).await;
    let tables = [outbox::migrations("shelf"), inbox::migrations()].concat();
    let shelf = match &second_server {
        Some(server) => server.database(tables).await,
        None => testkit::database(tables).await,
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    let settings = format!(
        "kafka.brokers = {:?}\nsources.loans.url = {:?}\nsources.shelf.url = {:?}",
        kafka.brokers, loans.url, shelf.url
    );
    std::fs::write(&file, settings).unwrap();
    let config = format!("--config {}", file.path().display());
    let json = async |arguments: &str, variables: &[(&str, &str)]| -> Vec<Value> {
        serde_json::from_str(&brew(&format!("{arguments} --json"), variables).await.unwrap()).unwrap()
    };

    assert!(brew(&format!("outbox pause {config}"), &[]).await.unwrap_err().contains("loans, shelf"));
    brew(&format!("outbox pause {config} --of shelf"), &[]).await.unwrap();
    let paused = |all: Vec<Value>| all.iter().map(|one| one["paused"] == true).collect::<Vec<_>>();
    assert_eq!(paused(json(&format!("outbox status {config}"), &[]).await), [false, true]);
    assert_eq!(paused(json(&format!("outbox status --url {}", loans.url), &[]).await), [false]);
    let single = [("DATABASE_URL", shelf.url.as_str()), ("KAFKA_BROKERS", &kafka.brokers)];
    assert_eq!(paused(json("outbox status", &single).await), [true]);
    let admin = testkit::postgres_url();
    let moved =
        [("DATABASE_URL", admin.as_str()), single[1], ("BREW_PAYMENT_SERVICE_DATABASE_URL", &shelf.url)];
    assert_eq!(paused(json("outbox status --of payment-service", &moved).await), [true]);

    let name = uuid::Uuid::new_v4().to_string();
    brew(&format!("topics {config} --topic {name} --consumer {name}"), &[]).await.unwrap();
    let record =
        Received { topic: name.clone(), key: b"Dune".into(), payload: b"{".into(), ..Received::default() };
    DeadLetters::new(&kafka, &name).write(&mut vec![(&record, "unreadable".to_owned())]).await.unwrap();
    assert_eq!(json(&format!("dlq list --of {name}"), &single).await[0]["key"], "Dune");

    // Once a consumer has applied an event, the inbox table contains the consumer's name. The `dlq` commands then read
    // the name from that table, so `--of` can be omitted.
    let applied =
        format!("insert into processed_outbox_ids values (1, 'loans', gen_random_uuid(), '{name}')");
    shelf.client().await.batch_execute(&applied).await.unwrap();
    brew(&format!("dlq redrive --all {config}"), &[]).await.unwrap();
    assert_eq!(testkit::read(&name).await[0].payload, b"{");
    assert!(json(&format!("dlq list --url {}", shelf.url), &single[1..]).await.is_empty());
    assert_eq!(json(&format!("end-offsets --topic {name} {config}"), &[]).await.len(), 1);
}

#[tokio::test]
async fn outbox_status_lists_a_bridged_table_and_reports_when_its_trigger_is_disabled() {
    let database = testkit::database(outbox::migrations("loans")).await;
    database.execute("create table events (key text, body jsonb)").await;
    let publisher = std::path::Path::new(BREW).with_file_name("outbox-publisher");
    let arguments: Vec<&str> =
        "bridge --table events --key key --topic key --payload body".split(' ').collect();
    let run =
        testkit::run_to_end(publisher.to_str().unwrap(), &arguments, &[("DATABASE_URL", &database.url)])
            .await;
    assert!(run.status.success(), "{run:?}");

    let status = format!("outbox status --url {}", database.url);
    let json: Value = serde_json::from_str(&brew(&format!("{status} --json"), &[]).await.unwrap()).unwrap();
    assert_eq!(json[0]["bridges"], serde_json::json!([{"table": "public.events", "problem": null}]));
    database.execute("alter table events disable trigger all").await;
    assert!(brew(&status, &[]).await.unwrap().contains("BROKEN: its trigger is disabled"));
}

/// If there are many outboxes, the table shows only those that need attention. The JSON output has all of them.
#[tokio::test]
async fn outbox_status_omits_idle_outboxes_from_a_long_list() {
    let database = testkit::database(Vec::new()).await;
    let client = database.client().await;
    for schema in (10..32).map(|n| format!("t{n}")) {
        outbox::install::install(&client, &outbox::migrations(&schema), Some(&schema)).await.unwrap();
    }
    database.execute("select t17.outbox_append('a', 't', '1')").await;
    let status = format!("outbox status --url {}?schema=t*", database.url);
    let table = brew(&status, &[]).await.unwrap();
    assert!(table.contains("/t17") && !table.contains("/t18") && table.contains("21 of 22"), "{table}");
    let all: Vec<Value> =
        serde_json::from_str(&brew(&format!("{status} --json"), &[]).await.unwrap()).unwrap();
    assert_eq!(all.len(), 22);
    assert!(brew(&status.replace("status", "pause"), &[]).await.unwrap_err().contains("and 2 more"));
    database.execute("drop table t20.outbox_bound").await;
    assert!(brew(&status, &[]).await.unwrap_err().contains("/t20"));
}

#[tokio::test]
async fn brewctl_suggests_adding_the_outbox_schema_to_a_database_url_that_lacks_it() {
    // Use a private server. The shared one may hold another test's shop, and the command would then use that shop's
    // outboxes instead of this test's.
    let Some(server) = testkit::Server::if_any().await else { return };
    let database = server.database(Vec::new()).await;
    let client =
        outbox::connection::connect_for_command(&format!("{}?schema=box", database.url)).await.unwrap();
    outbox::install::install(&client, &outbox::migrations("loans"), Some("box")).await.unwrap();
    let error = brew("outbox status", &[("DATABASE_URL", &database.url)]).await.unwrap_err();
    assert!(error.contains("add ?schema=box to DATABASE_URL"), "{error}");
}

#[tokio::test]
async fn brewctl_acts_on_the_named_database_although_others_have_the_names_of_the_shop() {
    let Some(server) = testkit::Server::if_any().await else { return };
    let plain = server.database(Vec::new()).await;
    let mut databases = Vec::new();
    for name in ["order_service", "payment_service"] {
        plain.execute(&format!("create database {name}")).await;
        let database = testkit::TestDatabase { url: plain.url.replace(plain.name(), name) };
        outbox::install::install(&database.client().await, &outbox::migrations("own"), None).await.unwrap();
        databases.push(database);
    }
    let [orders, payments] = &databases[..] else { unreachable!() };
    let brokers = testkit::kafka().brokers;
    let run =
        async |command, url: &str| brew(command, &[("DATABASE_URL", url), ("KAFKA_BROKERS", &brokers)]).await;
    let paused = "select count(paused_at) from outbox_control";

    let refusal = run("outbox pause", &plain.url).await.unwrap_err();
    assert!(refusal.contains("order_service is not the shop's"), "{refusal}");
    let mistyped = payments.url.replace("payment_service", "payments");
    assert!(run("outbox pause", &mistyped).await.unwrap_err().contains("cannot connect to DATABASE_URL"));
    for tables in ["", "create table payments (); create table gateway_calls ()"] {
        payments.execute(tables).await;
        run("outbox pause", &payments.url).await.unwrap();
        assert_eq!([orders.number(paused).await, payments.number(paused).await], [0, 1], "{tables}");
        run("outbox resume", &payments.url).await.unwrap();
    }
}

#[tokio::test]
async fn of_option_takes_each_name_of_a_tenant_unless_two_tenants_share_it() {
    let database = testkit::database(Vec::new()).await;
    for (schema, name) in [("tenant_a", "default-tenant-a"), ("tenant_b", "copied"), ("tenant_c", "copied")] {
        let client = outbox::connection::connect_for_command(&format!("{}?schema={schema}", database.url))
            .await
            .unwrap();
        outbox::install::install(&client, &outbox::migrations(name), Some(schema)).await.unwrap();
    }
    let url = format!("{}?schema=tenant_*", database.url);
    let pause =
        async |name: &str| brew(&format!("outbox pause --of {name}"), &[("DATABASE_URL", &url)]).await;
    for name in [&format!("{}/tenant_a", database.name()), "default/tenant_a", "default-tenant-a"] {
        pause(name).await.unwrap();
        assert_eq!(
            database.number("select count(paused_at) from tenant_a.outbox_control").await,
            1,
            "{name}"
        );
        database.execute("update tenant_a.outbox_control set paused_at = null, paused_by = null").await;
    }
    for name in ["copied", "other/tenant_a", "default"] {
        assert!(pause(name).await.unwrap_err().contains("--of must be one of"), "{name}");
    }
}

#[tokio::test]
async fn brewctl_does_not_fall_back_to_the_local_shop_if_database_url_names_another_server() {
    let Some(server) = testkit::Server::if_any().await else { return };
    let plain = server.database(Vec::new()).await;
    let lab = Lab::for_shop().await;
    lab.brew("local up").await;
    lab.brew("lab db-init").await;
    let pause = async |url: &str| {
        let mut command = lab.command("outbox pause");
        let output = command.env("DATABASE_URL", url).env_remove("KAFKA_BROKERS").output().await.unwrap();
        String::from_utf8(output.stderr).unwrap()
    };
    let without_outbox = pause(&plain.url).await;
    let unreachable = pause(&plain.url.replace(plain.name(), "payment_service")).await;
    lab.brew("local reset").await;
    assert!(without_outbox.contains("DATABASE_URL has no outbox"), "{without_outbox}");
    assert!(unreachable.contains("cannot connect to DATABASE_URL"), "{unreachable}");
}
