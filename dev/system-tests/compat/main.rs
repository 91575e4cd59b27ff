//! Checks the current binaries against fixtures that each earlier release wrote. The **baseline** is the last release.
//! See `dev/compat/README.md`.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

mod breaks;
mod commands;
mod connector;
mod databases;
mod json_fields;
mod maintenance;
mod old_schema;
mod outboxes;
mod receiver;
mod records;
mod timers;
mod upgrade;
mod watch;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use serde_json::Value;
use testkit::postgres_url;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
    process::Command,
};

/// Only this release's commands, settings and JSON fields are checked.
const BASELINE: &str = "1fbac7d6";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns the path of a workspace binary. `make test` builds every binary into the same directory as the `brew`
/// binary.
fn binary(name: &str) -> String {
    Path::new(env!("CARGO_BIN_EXE_brew")).with_file_name(name).display().to_string()
}

fn fixture_path(release: &str, name: &str) -> String {
    format!("{}/../../dev/compat/fixtures/{release}/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn fixture(release: &str, name: &str) -> String {
    std::fs::read_to_string(fixture_path(release, name))
        .unwrap_or_else(|error| panic!("read {name}: {error}"))
}

fn brokers() -> String {
    testkit::kafka().brokers
}

/// Runs `brew` (another name for `brewctl`) and the publisher against the test servers, in a temporary working
/// directory.
struct Brew {
    folder: PathBuf,
    env: BTreeMap<&'static str, String>,
}

impl Brew {
    fn new() -> Self {
        let folder = std::env::temp_dir().join(format!("brew-compat-{}", uuid::Uuid::new_v4()));
        std::fs::create_dir(&folder).unwrap();
        let env = BTreeMap::from([
            ("BREW_STATE", folder.join("state").display().to_string()),
            ("DATABASE_URL", postgres_url()),
            ("KAFKA_BROKERS", brokers()),
        ]);
        Self { folder, env }
    }

    async fn run(&self, arguments: &str) -> String {
        self.run_program("brew", arguments).await
    }

    async fn run_publisher(&self, arguments: &str) -> String {
        self.run_program("outbox-publisher", arguments).await
    }

    /// Returns the standard output of a command that must succeed. `status` may have findings.
    async fn run_program(&self, program: &str, arguments: &str) -> String {
        let mut command = Command::new(binary(program));
        command.args(arguments.split(' ')).current_dir(&self.folder).kill_on_drop(true);
        command.env_remove("BREW_OUTBOX_URL").envs(&self.env);
        let output = tokio::time::timeout(COMMAND_TIMEOUT, command.output()).await;
        let output = output.unwrap_or_else(|_| panic!("{program} {arguments} timed out")).unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        let has_findings = arguments.starts_with("status") && output.status.code() == Some(1);
        assert!(output.status.success() || has_findings, "{program} {arguments}: {stdout}{stderr}");
        stdout
    }

    /// Runs a command with `--json`. The command belongs to `brew`, unless it starts with the publisher's name.
    async fn json(&self, command: &str) -> Value {
        let command = format!("{command} --json");
        let stdout = match command.strip_prefix("outbox-publisher ") {
            Some(arguments) => self.run_publisher(arguments).await,
            None => self.run(&command).await,
        };
        serde_json::from_str(&stdout).unwrap_or_else(|error| panic!("{command}: {error}: {stdout}"))
    }
}

impl Drop for Brew {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

/// Answers every HTTP GET with `body` until the test ends. Returns the server's address.
async fn serve_http(body: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let response =
        format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (reader, mut writer) = stream.into_split();
            let mut request = BufReader::new(reader).lines();
            while request.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
            writer.write_all(response.as_bytes()).await.unwrap();
        }
    });
    address
}
