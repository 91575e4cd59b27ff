//! Generates the files in `expected/` from the migrations. With `BREW_UPDATE_EXPECTED=1`, the tests rewrite those
//! files.

use std::collections::BTreeMap;

use database::Migration;
use serde_json::{Value, json};
use tokio_postgres::Client;

/// The rows of `describe.sql` for the schema `public`, without the daily partitions and the migration history.
async fn describe(client: &Client) -> BTreeMap<String, Value> {
    let sql = format!(
        "with scope as (
             select 'public'::regnamespace::oid as home,
                    array(select relname::text from pg_class
                           where relnamespace = 'public'::regnamespace
                             and relname !~ '[0-9]{{8}}|^seaql_|^outbox_default_'
                             and not exists (select from pg_depend
                                              where objid = oid and deptype = 'i' and relkind = 'S')) as names),
         functions as (select * from pg_proc where pronamespace = 'public'::regnamespace)
         select concat_ws(' ', kind, parent, name), to_jsonb(described) from ({}) described",
        include_str!("../../sql/drift/describe.sql")
    );
    client.query(&sql, &[]).await.unwrap().iter().map(|row| (row.get(0), row.get(1))).collect()
}

/// Applies `migrations` one at a time, and returns the text of their file in `expected/`.
async fn generate(migrations: &[Migration], part: &str, table: &str, function: &str) -> String {
    let database = testkit::database(Vec::new()).await;
    let client = database.client().await;
    let mut objects = BTreeMap::<String, Value>::new();
    for migration in migrations {
        client.batch_execute(&migration.up).await.unwrap();
        let mut current = describe(&client).await;
        for (key, object) in &mut current {
            object["since"] = objects.get(key).map_or(migration.name.into(), |known| known["since"].clone());
        }
        objects = current;
    }
    let names: Vec<_> = migrations.iter().map(|migration| migration.name).collect();
    let objects: Vec<_> = objects.values().map(Value::to_string).collect();
    format!(
        "{{\"table\": \"{table}\", \"function\": \"{function}\", \"pattern\": \"^{part}_0[0-9]{{3}}_\",\n\
         \"migrations\": {},\n\"objects\": [\n{}\n]}}\n",
        json!(names),
        objects.join(",\n")
    )
}

/// Returns the migrations and the objects of a file, without the definitions. Postgres versions print those
/// differently.
fn outline(file: &str) -> Vec<String> {
    let file: Value = serde_json::from_str(file).unwrap();
    let objects = file["objects"].as_array().into_iter().flatten();
    let objects =
        objects.map(|object| ["kind", "parent", "name", "since"].map(|key| object[key].to_string()).concat());
    objects.chain([file["migrations"].to_string()]).collect()
}

#[tokio::test]
async fn expected_files_list_every_object_that_the_migrations_create() {
    for (migrations, part, table, function) in [
        (outbox::migrations("unnamed"), "outbox", "outbox", "outbox_set_source"),
        (inbox::migrations(), "inbox", "processed_outbox_ids", "inbox_accept"),
    ] {
        let path = format!("{}/expected/{part}.json", env!("CARGO_MANIFEST_DIR"));
        let generated = generate(&migrations, part, table, function).await;
        if std::env::var_os("BREW_UPDATE_EXPECTED").is_some() {
            std::fs::write(&path, &generated).unwrap();
        }
        let stored = std::fs::read_to_string(&path).unwrap();
        assert_eq!(outline(&stored), outline(&generated), "run this test with BREW_UPDATE_EXPECTED=1");
    }
}

/// If this fails after a new migration, run the other test of this file with `BREW_UPDATE_EXPECTED=1`.
#[tokio::test]
async fn newly_migrated_database_has_no_drift() {
    let database =
        testkit::database_without_template([outbox::migrations("shop"), inbox::migrations()].concat()).await;
    assert_eq!(outbox::drift::drift(&database.client().await).await.unwrap(), []);
}
