//! Servers of one test's own, brought up by `brewctl local up`.

use std::path::PathBuf;

use nix::unistd::Pid;
use serde_json::Value as Json;
use tokio::process::Command;

/// Brings `profile` up and returns what is noted of it. With `fast`, what a server had not written is lost with it.
pub(crate) async fn up(profile: &str, fast: bool, variables: &[(&str, &str)]) -> Json {
    try_up(profile, fast, variables).await.unwrap_or_else(|said| panic!("{said}"))
}

/// The same, or what was said instead.
pub(crate) async fn try_up(profile: &str, fast: bool, variables: &[(&str, &str)]) -> Result<Json, String> {
    // Tests are in target/<profile>/deps, whatever the target folder is.
    let test = std::env::current_exe().unwrap();
    let binaries = test.parent().and_then(std::path::Path::parent).expect("a test of cargo's");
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

/// Of a process that `brewctl local` has noted.
pub(crate) fn pid(process: &Json) -> Pid {
    let pid = process["pid"].as_i64().expect("a process of ours");
    Pid::from_raw(i32::try_from(pid).unwrap())
}

/// Returns when process `pid` is gone.
pub(crate) async fn ended(pid: Pid) {
    let proc = PathBuf::from(format!("/proc/{pid}/exe"));
    crate::until("a server's end", async || (!proc.exists()).then_some(())).await;
}

/// Where everything of `profile` is.
pub(crate) fn folder(profile: &str) -> PathBuf {
    root().join(".brew").join(profile)
}

/// The workspace's folder.
fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..")
}
