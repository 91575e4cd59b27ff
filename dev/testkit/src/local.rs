//! Starts a test's private servers with `brewctl local up`.

use std::path::PathBuf;

use nix::unistd::Pid;
use serde_json::Value as Json;
use tokio::process::Command;

/// Runs `brewctl local up` for `profile`, which names a separate set of local servers. Returns the profile's
/// `state.json`, which describes the running servers. `fast` turns durability off, so a crash can lose data.
pub(crate) async fn up(profile: &str, fast: bool, variables: &[(&str, &str)]) -> Json {
    try_up(profile, fast, variables).await.unwrap_or_else(|stderr| panic!("{stderr}"))
}

/// Starts the servers as [`up`] does. If the command fails, returns its stderr instead of panicking.
pub(crate) async fn try_up(profile: &str, fast: bool, variables: &[(&str, &str)]) -> Result<Json, String> {
    // Find the `brew` binary relative to this test binary, which is in `<target folder>/<cargo profile>/deps`.
    let test = std::env::current_exe().unwrap();
    let binaries =
        test.parent().and_then(std::path::Path::parent).expect("a test binary in a cargo target folder");
    let mut command = Command::new(binaries.join("brew"));
    command.args(["local", "up", "--profile", profile]).args(fast.then_some("--fast"));
    command.current_dir(root()).env_remove("DATABASE_URL").env_remove("KAFKA_BROKERS");
    command.envs(variables.iter().copied());
    let output = command.output().await.unwrap();
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(serde_json::from_slice(&std::fs::read(folder(profile).join("state.json")).unwrap()).unwrap())
}

/// Returns the pid of a server, given its entry in the `state.json` that `brewctl local up` wrote.
pub(crate) fn pid(process: &Json) -> Pid {
    let pid = process["pid"].as_i64().expect("a process entry with a pid");
    Pid::from_raw(i32::try_from(pid).unwrap())
}

/// Waits until the process `pid` has exited.
pub(crate) async fn ended(pid: Pid) {
    let proc = PathBuf::from(format!("/proc/{pid}/exe"));
    crate::until("the server to exit", async || (!proc.exists()).then_some(())).await;
}

/// The folder that holds the state and data of `profile`.
pub(crate) fn folder(profile: &str) -> PathBuf {
    root().join(".brew").join(profile)
}

/// The workspace's root folder.
fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..")
}
