//! A Postgres of one test's own, to be crashed and started again, or replaced by its standby.

use std::{
    fs::OpenOptions,
    io::Write,
    net::SocketAddr,
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
};

use database::Migration;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value as Json;
use tokio_postgres::{Client, NoTls};
use uuid::Uuid;

use crate::{
    Proxy, TestDatabase, local,
    postgres::{connect, database_on},
    until,
};

/// A server that no other test knows, with all its durability; ended and deleted when dropped.
pub struct Server {
    primary: Node,
    standby: Option<Node>,
    /// Where clients come, since it has another port each time.
    proxy: Proxy,
    data: PathBuf,
    /// Of its administrator, through the proxy.
    url: String,
    /// To be deleted.
    folders: Vec<PathBuf>,
}

/// A server's process.
struct Node {
    profile: String,
    pid: Pid,
    /// Host and port.
    address: String,
}

impl Node {
    fn new(profile: &str, postgres: &Json) -> Self {
        let pid = local::pid(&postgres["how"]["System"]["server"]);
        Self { profile: profile.to_owned(), pid, address: address(postgres) }
    }

    async fn end(&self, signal: Signal) {
        kill(self.pid, signal).expect("the server runs");
        local::ended(self.pid).await;
    }
}

impl Server {
    /// Starts one by `brewctl local up`.
    ///
    /// # Panics
    /// When it does not start.
    pub async fn start() -> Self {
        Self::if_any().await.expect("PostgreSQL's server package is installed")
    }

    /// Starts one by `brewctl local up`, if the system has Postgres' programs; else says so.
    ///
    /// # Panics
    /// When it does not start.
    #[allow(clippy::print_stderr, reason = "a test that is not run says so")]
    pub async fn if_any() -> Option<Self> {
        let profile = profile();
        let proxy = Proxy::start().await;
        let postgres = match up(&profile).await {
            Ok(postgres) => postgres,
            Err(said) if said.contains("no PostgreSQL on this machine") => {
                eprintln!("not run: {said}");
                return None;
            }
            Err(said) => panic!("{said}"),
        };
        let primary = Node::new(&profile, &postgres);
        proxy.lead_to(&primary.address);
        let url = postgres["url"].as_str().expect("a URL").to_owned();
        let url = url.replace(&primary.address, &proxy.address.to_string());
        let data = PathBuf::from(postgres["how"]["System"]["data"].as_str().expect("a folder"));
        let folders = vec![data.clone(), local::folder(&profile)];
        Some(Self { primary, standby: None, proxy, data, url, folders })
    }

    /// A migrated database in it.
    pub async fn database(&self, migrations: Vec<Migration>) -> TestDatabase {
        database_on(&self.url, migrations).await
    }

    /// Ends it as a crash does: sessions are cut, nothing more is written.
    ///
    /// # Panics
    /// When it does not run.
    pub async fn crash(&self) {
        self.primary.end(Signal::SIGQUIT).await;
    }

    /// From now on new sessions do not wait for their commits, and nobody writes these down: a crash will lose them.
    ///
    /// # Panics
    /// When it does not run.
    pub async fn write_no_more(&self) {
        let admin = connect(&self.url).await;
        admin.batch_execute("alter system set synchronous_commit = off").await.unwrap();
        admin.batch_execute("select pg_reload_conf()").await.unwrap();
        let writer = "select pid from pg_stat_activity where backend_type = 'walwriter'";
        let writer: i32 = admin.query_one(writer, &[]).await.unwrap().get(0);
        kill(Pid::from_raw(writer), Signal::SIGSTOP).expect("it runs");
        let follows = async || {
            let session = connect(&self.url).await;
            let setting: String = session.query_one("show synchronous_commit", &[]).await.unwrap().get(0);
            (setting == "off").then_some(())
        };
        until("new sessions to follow", follows).await;
    }

    /// Kills a session's process, as the kernel does for want of memory: the server ends all others, and recovers.
    ///
    /// # Panics
    /// When it does not run.
    pub async fn kill_session(&self) {
        let (victim, other) = (connect(&self.url).await, connect(&self.url).await);
        let pid: i32 = victim.query_one("select pg_backend_pid()", &[]).await.unwrap().get(0);
        kill(Pid::from_raw(pid), Signal::SIGKILL).expect("it runs");
        until("the other sessions to end", async || other.is_closed().then_some(())).await;
        let answers = async || tokio_postgres::connect(&self.url, NoTls).await.is_ok().then_some(());
        until("the server to have recovered", answers).await;
    }

    /// Starts it again with its data.
    ///
    /// # Panics
    /// When it does not start.
    pub async fn restart(&mut self) {
        self.primary = Node::new(&self.primary.profile, &up(&self.primary.profile).await.unwrap());
        self.proxy.lead_to(&self.primary.address);
    }

    /// Gives it a standby, which takes copies of its slots, if `slots` (from Postgres 17 on); no commit is told before
    /// the standby has it, and no slot goes ahead of it. The server is started again for that.
    ///
    /// # Panics
    /// When the standby does not start.
    pub async fn add_standby(&mut self, slots: bool) {
        let admin = connect(&self.url).await;
        admin.batch_execute("select pg_create_physical_replication_slot('standby')").await.unwrap();
        self.primary.end(Signal::SIGINT).await;
        let profile = profile();
        let data = self.data.with_extension("standby");
        let copied = tokio::process::Command::new("cp").arg("-a").args([&self.data, &data]).status().await;
        assert!(copied.unwrap().success());
        follow(&data, self.proxy.address, slots);
        // As noted of the first, but for its data.
        let state = std::fs::read_to_string(local::folder(&self.primary.profile).join("state.json")).unwrap();
        let mut state: Json = serde_json::from_str(&state).unwrap();
        state["postgres"]["how"]["System"]["data"] = data.to_str().into();
        self.folders.extend([data, local::folder(&profile)]);
        std::fs::create_dir_all(local::folder(&profile)).unwrap();
        std::fs::write(local::folder(&profile).join("state.json"), state.to_string()).unwrap();
        self.restart().await;
        self.standby = Some(Node::new(&profile, &up(&profile).await.unwrap()));
        let admin = connect(&self.url).await;
        for setting in
            slots.then_some("synchronized_standby_slots").into_iter().chain(["synchronous_standby_names"])
        {
            admin.batch_execute(&format!("alter system set {setting} = 'standby'")).await.unwrap();
        }
        admin.batch_execute("select pg_reload_conf()").await.unwrap();
    }

    /// Asks the standby.
    ///
    /// # Panics
    /// When there is none.
    pub async fn standby(&self) -> Client {
        let [_, standby] = self.addresses();
        connect(&self.url.replace(&self.proxy.address.to_string(), standby)).await
    }

    /// The host and port of the primary, and of the standby.
    ///
    /// # Panics
    /// When there is no standby.
    #[must_use]
    pub fn addresses(&self) -> [&str; 2] {
        [&self.primary.address, &self.standby.as_ref().expect("a standby").address]
    }

    /// From now on the standby hears nothing more, and nobody waits for it: a failover will lose what comes.
    ///
    /// # Panics
    /// When there is none.
    pub async fn cut_off_standby(&self) {
        let (admin, standby) = (connect(&self.url).await, self.standby().await);
        for (client, setting) in [(&admin, "synchronous_standby_names"), (&standby, "primary_conninfo")] {
            client.batch_execute(&format!("alter system set {setting} = ''")).await.unwrap();
            client.batch_execute("select pg_reload_conf()").await.unwrap();
        }
        let gone = async || {
            let hears = admin.query_opt("select from pg_stat_replication", &[]).await.unwrap();
            hears.is_none().then_some(())
        };
        until("the standby to be cut off", gone).await;
    }

    /// The server is gone, by a crash or in `order`; its standby is promoted, and clients come there.
    ///
    /// # Panics
    /// When there is none.
    pub async fn fail_over(&mut self, order: bool) {
        let client = self.standby().await;
        self.primary.end(if order { Signal::SIGINT } else { Signal::SIGQUIT }).await;
        let promoted: bool = client.query_one("select pg_promote()", &[]).await.unwrap().get(0);
        assert!(promoted);
        self.primary = self.standby.take().expect("a standby");
        self.proxy.lead_to(&self.primary.address);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for node in std::iter::once(&self.primary).chain(&self.standby) {
            let _gone = kill(node.pid, Signal::SIGQUIT);
        }
        for folder in &self.folders {
            let _gone = std::fs::remove_dir_all(folder);
        }
    }
}

/// The server of `data` will be a standby of that at `primary`.
fn follow(data: &Path, primary: SocketAddr, slots: bool) {
    let (host, port) = (primary.ip(), primary.port());
    let mut settings = format!(
        "primary_conninfo = 'host={host} port={port} user=brew password=brew dbname=postgres application_name=standby'
         primary_slot_name = 'standby'
         hot_standby_feedback = on\n"
    );
    if slots {
        settings += "sync_replication_slots = on\n";
    }
    let file = OpenOptions::new().append(true).open(data.join("postgresql.auto.conf"));
    file.unwrap().write_all(settings.as_bytes()).unwrap();
    let signal = data.join("standby.signal");
    std::fs::write(&signal, "").unwrap();
    let owner = std::fs::metadata(data).unwrap();
    chown(&signal, Some(owner.uid()), Some(owner.gid())).unwrap();
}

fn profile() -> String {
    format!("faults-{}", Uuid::new_v4().simple())
}

async fn up(profile: &str) -> Result<Json, String> {
    let kafka = crate::kafka().brokers;
    let variables = [("BREW_POSTGRES", "system"), ("KAFKA_BROKERS", kafka.as_str())];
    Ok(local::try_up(profile, false, &variables).await?["postgres"].take())
}

/// Host and port of its URL.
fn address(postgres: &Json) -> String {
    let url = postgres["url"].as_str().expect("a URL");
    let rest = url.split_once('@').map_or(url, |(_, rest)| rest);
    rest.split('/').next().unwrap_or_default().to_owned()
}
