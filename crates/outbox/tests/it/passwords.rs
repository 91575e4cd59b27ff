//! Tests passwords that come from a file or a command.

use outbox::{connection::connect_for_relay as connect, migrations};
use testkit::{session_options, until};

#[tokio::test]
async fn sessions_and_pools_log_in_with_the_current_contents_of_password_file() {
    let (database, folder) = (testkit::database(migrations("shop")).await, tempfile::tempdir().unwrap());
    let (admin, file) = (database.client().await, folder.path().join("password"));
    let role = format!("rotating_{}", uuid::Uuid::new_v4().simple());
    admin.batch_execute(&format!("create role {role} login password 'first'")).await.unwrap();
    std::fs::write(&file, "first\n").unwrap();
    let url = format!("{}?user={role}&password=outdated&password_file={}", database.url, file.display());
    let options =
        database::Options { url: url.as_str().into(), max_connections: 1, acquire_timeout_ms: 1000 };
    let pool = database::connect(&options).await.unwrap();
    let logs_in = async || [connect(&session_options(&url)).await.is_ok(), pool.ping().await.is_ok()];
    assert_eq!(logs_in().await, [true; 2]);

    let revoke = format!(
        "alter role {role} password 'second';
         select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = '{role}'"
    );
    admin.batch_execute(&revoke).await.unwrap();
    assert_eq!(logs_in().await, [false; 2]);
    std::fs::write(&file, "second").unwrap();
    until("both to use the new password", async || (logs_in().await == [true; 2]).then_some(())).await;
    admin.batch_execute(&format!("drop role {role}")).await.unwrap();
}

#[tokio::test]
async fn password_command_supplies_the_password_or_fails_with_an_error_that_names_it() {
    let database = testkit::database(Vec::new()).await;
    let password =
        database.url.parse::<database::ConnectionString>().unwrap().get("password").unwrap().to_owned();
    let with = |command: &str| {
        session_options(&format!("{}?password=wrong&password_command={command}", database.url))
    };
    connect(&with(&format!("echo%20{password}"))).await.unwrap();
    let error = connect(&with("false")).await.unwrap_err().to_string();
    assert!(error.contains("password_command"), "{error}");
}
