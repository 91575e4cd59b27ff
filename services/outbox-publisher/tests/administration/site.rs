//! A **site** is one cell's own Postgres server, with the application's database. Variables say where things are, and
//! an operation changes them when it renames or moves something.

use std::{
    collections::BTreeMap,
    fs::Permissions,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    process::{Output, Stdio},
    time::Duration,
};

use tempfile::TempDir;
use tokio::process::Command;
use tokio_postgres::{Client, NoTls};

const PRELUDE: &str = include_str!("prelude.sh");
const PUBLISHER: &str = env!("CARGO_BIN_EXE_outbox-publisher");
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(90);

const DEFAULTS: [(&str, &str); 9] = [
    ("DB", "shop"),
    ("OWNER", "owner"),
    ("TABLE", "app.events"),
    // The schema of the outbox, and the value of `?schema=` in Brew's URLs.
    ("SCHEMA", "public"),
    ("URL_SCHEMA", ""),
    ("IS_BRIDGED", ""),
    ("POOLER_PORT", ""),
    ("RECIPE_USER", ""),
    ("BREW__ADMIN__ADDRESS", "127.0.0.1:0"),
];

pub(crate) struct Site {
    folder: TempDir,
    variables: BTreeMap<String, String>,
}

fn free_port() -> String {
    testkit::free_address().rsplit(':').next().unwrap().to_owned()
}

impl Site {
    /// Starts the server. `variables` replace the defaults.
    pub(crate) async fn new(variables: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        // If the tests run as root, another user runs the servers.
        std::fs::set_permissions(&folder, Permissions::from_mode(0o777)).unwrap();
        symlink(PUBLISHER, folder.path().join("outbox-publisher")).unwrap();
        symlink(Path::new(PUBLISHER).with_file_name("brew"), folder.path().join("brewctl")).unwrap();
        let binaries = |name| std::env::var(name).expect("run the tests with `make test-operations`");
        let old_bin = binaries("BREW_OLD_POSTGRES_BIN");
        let path = format!("{}:{old_bin}:{}", folder.path().display(), std::env::var("PATH").unwrap());
        let own = [
            ("NAME", format!("shop-{}", uuid::Uuid::new_v4().simple())),
            ("TOPIC", testkit::topic(&testkit::kafka(), None).await),
            ("KAFKA_BROKERS", testkit::kafka().brokers),
            ("PORT", free_port()),
            ("OTHER_PORT", free_port()),
            ("NEW_BIN", binaries("BREW_NEW_POSTGRES_BIN")),
            ("OLD_BIN", old_bin),
            ("PATH", path),
        ];
        let given = DEFAULTS.iter().chain(variables).map(|(name, value)| (*name, (*value).to_owned()));
        let variables = given.chain(own).map(|(name, value)| (name.to_owned(), value)).collect();
        let mut site = Self { folder, variables };
        site.run("create_site").await;
        site
    }

    pub(crate) fn get(&self, variable: &str) -> &str {
        self.variables.get(variable).map_or("", String::as_str)
    }

    pub(crate) fn url(&self, role: &str) -> String {
        format!("postgres://{role}@127.0.0.1:{}/{}", self.get("PORT"), self.get("DB"))
    }

    pub(crate) fn publisher_url(&self) -> String {
        let schema = self.get("URL_SCHEMA");
        match self.get("POOLER_PORT") {
            "" => format!("{}?schema={schema}", self.url("publisher")),
            port => format!(
                "postgres://publisher@127.0.0.1:{port}/{}?schema={schema}&pgbouncer=true",
                self.get("DB")
            ),
        }
    }

    pub(crate) async fn connect(&self, role: &str) -> Client {
        let (client, connection) = tokio_postgres::connect(&self.url(role), NoTls).await.unwrap();
        tokio::spawn(connection);
        client
    }

    /// Replaces the variables in `text`.
    pub(crate) fn expand(&self, text: &str) -> String {
        self.variables
            .iter()
            .fold(text.to_owned(), |text, (name, value)| text.replace(&format!("${name}"), value))
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        command.arg("-c").arg(format!("{PRELUDE}\n{script}")).current_dir(&self.folder);
        command.envs(&self.variables).env("DATABASE_URL", self.publisher_url()).stdin(Stdio::null());
        command
    }

    /// Runs a script. Brew's commands connect as the publisher, unless the script says otherwise.
    pub(crate) async fn try_run(&mut self, script: &str) -> Output {
        let output =
            tokio::time::timeout(SCRIPT_TIMEOUT, self.command(script).kill_on_drop(true).output()).await;
        let assigned = std::fs::read_to_string(self.folder.path().join("variables")).unwrap_or_default();
        for (name, value) in assigned.lines().filter_map(|line| line.split_once('=')) {
            self.variables.insert(name.to_owned(), value.to_owned());
        }
        output.unwrap_or_else(|_| panic!("timed out: {script}")).unwrap()
    }

    pub(crate) async fn run(&mut self, script: &str) {
        let output = self.try_run(script).await;
        let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{script}\n{printed}");
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _best_effort = self.command("remove_site").as_std_mut().output();
    }
}
