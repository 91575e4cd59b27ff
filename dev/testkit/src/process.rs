//! Runs services as child processes.

use std::process::{ExitStatus, Output, Stdio};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    process::{Child, Command},
};

use crate::{TestDatabase, until};

/// A running service, which is killed when dropped.
pub struct Service(Child);

impl Service {
    /// Starts `program` with `arguments`, and with `settings` as environment variables (`BREW__...`).
    ///
    /// # Panics
    /// Panics if the program cannot be started.
    #[must_use]
    pub fn start(program: &str, arguments: &[&str], settings: &[(&str, &str)]) -> Self {
        Self(command(program, arguments, settings).stdout(Stdio::null()).spawn().unwrap())
    }

    /// Like [`Self::start`] without arguments, but sends the program's log to `log`.
    ///
    /// # Panics
    /// Panics if the program cannot be started.
    #[must_use]
    pub fn logging_to(log: impl Into<Stdio>, program: &str, settings: &[(&str, &str)]) -> Self {
        Self::start_logging_to(log, program, &[], settings)
    }

    pub(crate) fn start_logging_to(
        log: impl Into<Stdio>,
        program: &str,
        arguments: &[&str],
        settings: &[(&str, &str)],
    ) -> Self {
        Self(command(program, arguments, settings).stdout(Stdio::null()).stderr(log).spawn().unwrap())
    }

    /// Sends a signal.
    ///
    /// # Panics
    /// Panics if the process has exited.
    pub fn signal(&self, signal: Signal) {
        let pid = self.0.id().expect("a running process");
        kill(Pid::from_raw(i32::try_from(pid).unwrap()), signal).unwrap();
    }

    /// The most memory that the process has had so far.
    ///
    /// # Panics
    /// Panics if the process has exited, or the system is not Linux.
    #[must_use]
    pub fn peak_resident_mb(&self) -> u64 {
        self.status_mb("VmHWM:")
    }

    /// The memory that the process has now.
    ///
    /// # Panics
    /// Panics if the process has exited, or the system is not Linux.
    #[must_use]
    pub fn resident_mb(&self) -> u64 {
        self.status_mb("VmRSS:")
    }

    fn status_mb(&self, field: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id().unwrap())).unwrap();
        let kilobytes = status.split_whitespace().skip_while(|word| *word != field).nth(1);
        kilobytes.unwrap().parse::<u64>().unwrap() / 1024
    }

    /// Waits for the process to exit.
    ///
    /// # Panics
    /// Panics if the wait fails.
    pub async fn ended(mut self) -> ExitStatus {
        self.0.wait().await.unwrap()
    }
}

/// Runs `program` with `arguments` and with `settings` as environment variables, and waits for it to exit.
///
/// # Panics
/// Panics if the program cannot be started.
pub async fn run_to_end(program: &str, arguments: &[&str], settings: &[(&str, &str)]) -> Output {
    command(program, arguments, settings).output().await.unwrap()
}

fn command(program: &str, arguments: &[&str], settings: &[(&str, &str)]) -> Command {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("BREW__ADMIN__ADDRESS", "127.0.0.1:0")
        .envs(settings.iter().copied())
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// Reserves a loopback address for a server that will start later.
///
/// A socket with `SO_REUSEADDR` stays bound to the address, without listening, until the test process exits. The server
/// can still bind the address, but the kernel does not assign the port to a process that binds port 0.
///
/// # Panics
/// Panics if no port is free.
#[must_use]
pub fn free_address() -> String {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    // On other systems, the open socket would prevent the server from binding the address.
    if cfg!(target_os = "linux") {
        std::mem::forget(socket);
    }
    address
}

/// Asserts that `program` is ready only while `database` accepts connections. Checks both the program's `/readyz`
/// endpoint and its `healthcheck` command. During a database outage, the program must still pass its liveness check and
/// report why it is not ready. After the outage, it must become ready again.
///
/// # Panics
/// Panics if an assertion fails.
pub async fn assert_readiness_follows_database(
    program: &str,
    database: &TestDatabase,
    settings: &[(&str, &str)],
) {
    let name = database.url.rsplit('/').next().unwrap();
    let admin = free_address();
    let mut settings = settings.to_vec();
    settings.extend([("BREW__DATABASE__URL", database.url.as_str()), ("BREW__ADMIN__ADDRESS", &admin)]);
    let _service = Service::start(program, &[], &settings);
    let wait_for_status = async |wanted: &str| {
        until(wanted, async || {
            http_get(&admin, "/readyz").await.filter(|response| has_status(response, wanted))
        })
        .await;
    };
    wait_for_status("200").await;
    let healthcheck = async || run_to_end(program, &["healthcheck"], &settings).await;
    let healthy = healthcheck().await;
    assert!(healthy.status.success(), "{healthy:?}");
    let other = crate::database(Vec::new()).await.client().await;
    let cut_off = format!(
        "alter database {name} allow_connections false;
         select pg_terminate_backend(pid) from pg_stat_activity where datname = '{name}'"
    );
    other.batch_execute(&cut_off).await.unwrap();
    wait_for_status("503").await;
    let unhealthy = healthcheck().await;
    assert!(!unhealthy.status.success());
    let stderr = String::from_utf8_lossy(&unhealthy.stderr).into_owned();
    assert!(stderr.contains("not ready: database: unavailable"), "{stderr}");
    assert!(
        has_status(&http_get(&admin, "/livez").await.unwrap(), "200"),
        "the service must stay live during the outage"
    );
    other.batch_execute(&format!("alter database {name} allow_connections true")).await.unwrap();
    wait_for_status("200").await;
}

fn has_status(response: &str, status: &str) -> bool {
    response.lines().next().is_some_and(|line| line.contains(status))
}

/// Sends a GET request and returns the raw HTTP response, or `None` if the connection fails.
pub async fn http_get(address: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    Some(response)
}
