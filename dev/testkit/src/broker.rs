//! A Kafka of one test's own, to be frozen, killed and started again.

use std::{path::Path, process::Stdio};

use messaging::KafkaOptions;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tokio::process::{Child, Command};
use uuid::Uuid;

use crate::{Proxy, local};

/// A broker that no other test knows; ended and deleted when dropped.
pub struct Broker {
    profile: String,
    /// Where clients are told to come, if not to the broker itself.
    advertised: Option<String>,
    pid: Pid,
    address: String,
}

impl Broker {
    /// Starts one by `brewctl local up`.
    ///
    /// # Panics
    /// When it does not start, or where Kafka is not run from its jars.
    pub async fn start() -> Self {
        Self::start_at(crate::free_address(), None).await
    }

    /// Starts one whose clients come through `proxy`.
    ///
    /// # Panics
    /// As [`start`](Self::start).
    pub async fn behind(proxy: &Proxy) -> Self {
        let address = crate::free_address();
        // Before it runs: whoever asks whether it does is told to come through the proxy, too.
        proxy.lead_to(&address);
        Self::start_at(address, Some(proxy.address.to_string())).await
    }

    async fn start_at(address: String, advertised: Option<String>) -> Self {
        let profile = format!("faults-{}", Uuid::new_v4().simple());
        let pid = up(&profile, &address, advertised.as_deref()).await;
        Self { profile, advertised, pid, address }
    }

    /// As a client reaches it.
    #[must_use]
    pub fn options(&self) -> KafkaOptions {
        let brokers = self.advertised.clone().unwrap_or_else(|| self.address.clone());
        KafkaOptions { brokers, ..crate::kafka() }
    }

    /// Stops it in the middle of whatever it does; its sockets stay open.
    pub fn freeze(&self) {
        self.signal(Signal::SIGSTOP);
    }

    /// Lets it go on.
    pub fn thaw(&self) {
        self.signal(Signal::SIGCONT);
    }

    /// Kills it and waits for its end; what it had not written is lost.
    pub async fn kill(&self) {
        self.signal(Signal::SIGKILL);
        local::ended(self.pid).await;
    }

    /// Starts it again with its data, at the same address.
    ///
    /// # Panics
    /// When it does not start there.
    pub async fn restart(&mut self) {
        self.pid = up(&self.profile, &self.address, self.advertised.as_deref()).await;
    }

    /// Starts a second broker of the same cluster, which leads and follows partitions but has no vote.
    ///
    /// # Panics
    /// When it does not start.
    pub async fn second(&self) -> Second {
        self.beside(&crate::free_address(), "").await
    }

    /// The same, with a door where clients must say who they are: `ada`, with the password `lovelace`.
    ///
    /// # Panics
    /// As [`second`](Self::second).
    pub async fn guarded(&self) -> (Second, String) {
        self.with_login("").await
    }

    /// Like [`Self::guarded`], but the broker enforces ACLs and `ada` has none.
    pub async fn without_acls(&self) -> (Second, String) {
        let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        self.with_login(&format!("authorizer.class.name={authorizer}\nsuper.users=User:ANONYMOUS")).await
    }

    async fn with_login(&self, more: &str) -> (Second, String) {
        let (open, guarded) = (crate::free_address(), crate::free_address());
        let listeners = format!("listeners=PLAINTEXT://{open},SASL_PLAINTEXT://{guarded}");
        // The last of two settings counts.
        let settings = format!(
            "{more}\n{listeners}\nadvertised.{listeners}
             listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT
             sasl.enabled.mechanisms=PLAIN
             listener.name.sasl_plaintext.plain.sasl.jaas.config=\
                 org.apache.kafka.common.security.plain.PlainLoginModule required user_ada=\"lovelace\";"
        );
        (self.beside(&open, &settings).await, guarded)
    }

    async fn beside(&self, address: &str, more: &str) -> Second {
        let first = local::folder(&self.profile).canonicalize().unwrap();
        let folder = first.join("second");
        std::fs::create_dir_all(&folder).unwrap();
        let properties = folder.join("kafka.properties");
        let settings = std::fs::read_to_string(first.join("kafka.properties")).unwrap();
        let settings: Vec<String> =
            settings.lines().map(|line| of_second(line, address, &folder.join("kafka"))).collect();
        std::fs::write(&properties, format!("{}\n{more}\n", settings.join("\n"))).unwrap();
        let meta = std::fs::read_to_string(first.join("kafka/meta.properties")).unwrap();
        let cluster = meta.lines().find_map(|line| line.strip_prefix("cluster.id=")).expect("a cluster's id");
        // As the first was started, but for what it runs.
        let started = std::fs::read(format!("/proc/{}/cmdline", self.pid)).unwrap();
        let started = String::from_utf8(started).unwrap();
        let java: Vec<&str> = started.split('\0').take_while(|word| *word != "kafka.Kafka").collect();
        let run = |arguments: &[&str]| {
            let mut command = Command::new(java[0]);
            command
                .current_dir(&first)
                .args(&java[1..])
                .args(arguments)
                .arg(&properties)
                .stdout(Stdio::null())
                .kill_on_drop(true);
            command
        };
        let formatted = run(&["kafka.tools.StorageTool", "format", "-t", cluster, "-c"]).status().await;
        assert!(formatted.unwrap().success(), "its storage is not formatted");
        let second = Second(run(&["kafka.Kafka"]).spawn().unwrap());
        let options = KafkaOptions { brokers: address.to_owned(), ..self.options() };
        crate::until("the second broker", async || {
            messaging::admin::topics(&options, std::time::Duration::from_secs(1)).await.ok().map(drop)
        })
        .await;
        second
    }

    fn signal(&self, signal: Signal) {
        kill(self.pid, signal).expect("the broker runs");
    }
}

/// A setting of the first broker, for the second.
fn of_second(line: &str, address: &str, data: &Path) -> String {
    match line.split('=').next().unwrap_or_default() {
        "process.roles" => "process.roles=broker".to_owned(),
        "node.id" => "node.id=2".to_owned(),
        "listeners" => format!("listeners=PLAINTEXT://{address}"),
        "advertised.listeners" => format!("advertised.listeners=PLAINTEXT://{address}"),
        "log.dirs" => format!("log.dirs={}", data.display()),
        _ => line.to_owned(),
    }
}

/// A second broker; killed when dropped, and to be dropped before the first.
pub struct Second(Child);

impl Second {
    /// Stops it in the middle of whatever it does: after some seconds the cluster goes on without it.
    pub fn freeze(&self) {
        self.signal(Signal::SIGSTOP);
    }

    /// Lets it go on.
    pub fn thaw(&self) {
        self.signal(Signal::SIGCONT);
    }

    fn signal(&self, signal: Signal) {
        let pid = self.0.id().expect("the second broker runs");
        kill(Pid::from_raw(i32::try_from(pid).unwrap()), signal).unwrap();
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _gone = kill(self.pid, Signal::SIGKILL);
        let _gone = std::fs::remove_dir_all(local::folder(&self.profile));
    }
}

async fn up(profile: &str, address: &str, advertised: Option<&str>) -> Pid {
    let postgres = crate::variable("BREW_TEST_POSTGRES");
    let (_, port) = address.rsplit_once(':').expect("host and port");
    let mut variables =
        vec![("DATABASE_URL", postgres.as_str()), ("BREW_KAFKA", "jars"), ("BREW_KAFKA_PORT", port)];
    variables.extend(advertised.map(|advertised| ("BREW_KAFKA_ADVERTISED", advertised)));
    let state = local::up(profile, true, &variables).await;
    let kafka = &state["kafka"];
    assert_eq!(kafka["brokers"], address, "the broker listens elsewhere");
    local::pid(&kafka["how"]["Process"])
}
